terraform {
  required_providers {
    # conda-forge installs kreuzwerker/docker under this name.
    docker = { source = "registry.terraform.io/hashicorp/docker" }
  }
}

variable "release" { type = string }

data "docker_image" "box" { name = "localhost/box:1" }

resource "docker_network" "back" {
  name   = "back"
  driver = "overlay"
}

resource "docker_network" "local" {
  name = "local"
  ipam_config { subnet = "10.98.0.0/24" }
}

resource "docker_volume" "data" { name = "data" }

resource "docker_secret" "key" {
  name = "key"
  data = base64encode("one")
}

resource "docker_config" "page" {
  name = "page"
  data = base64encode("two")
}

resource "docker_container" "solo" {
  name          = "solo"
  image         = data.docker_image.box.id
  command       = ["sleep", "999"]
  env           = ["RELEASE=${var.release}"]
  restart       = "unless-stopped"
  stop_signal   = "KILL"
  security_opts = ["no-new-privileges:true"]
  networks_advanced { name = docker_network.local.name }
  volumes {
    volume_name    = docker_volume.data.name
    container_path = "/data"
  }
  ports {
    internal = 80
    external = 8081
  }
  healthcheck { test = ["CMD-SHELL", ":"] }
}

resource "docker_service" "web" {
  name = "web"
  task_spec {
    container_spec {
      image       = data.docker_image.box.name
      command     = ["sleep", "999"]
      env         = { RELEASE = var.release }
      stop_signal = "KILL"
      mounts {
        type   = "tmpfs"
        target = "/scratch"
      }
      secrets {
        secret_id   = docker_secret.key.id
        secret_name = docker_secret.key.name
        file_name   = "/run/secrets/key"
      }
      configs {
        config_id   = docker_config.page.id
        config_name = docker_config.page.name
        file_name   = "/page"
      }
    }
    networks_advanced { id = docker_network.back.id }
    placement { constraints = ["node.platform.os == linux"] }
    restart_policy {
      condition = "any"
      delay     = "1s"
      window    = "0s"
    }
  }
  mode {
    replicated { replicas = 3 }
  }
  update_config {
    parallelism = 3
    monitor     = "1s"
  }
  endpoint_spec {
    ports {
      target_port    = 80
      published_port = 8080
    }
  }
  converge_config { delay = "1s" }
}
