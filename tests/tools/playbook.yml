- hosts: localhost
  connection: local
  gather_facts: false
  collections: [community.docker]
  vars:
    ansible_python_interpreter: "{{ ansible_playbook_python }}"
    ansible_pipelining: true
  tasks:
    - tags: apply
      block:
        - docker_swarm: {task_history_retention_limit: 3}
        - docker_node: {hostname: node-2, labels: {zone: a}}
        - docker_network: {name: back, driver: overlay, attachable: true, labels: {tier: back}}
        - docker_network:
            name: local
            driver_options: {com.docker.network.bridge.enable_icc: true}
            ipam_config: [{subnet: 10.98.0.0/24, aux_addresses: {router: 10.98.0.2}}]
        - docker_volume: {name: data, labels: {tier: back}}
        - docker_secret: {name: key, data: one}
        - docker_config: {name: page, data: two}
        - docker_swarm_service:
            name: web
            image: localhost/box:1
            command: sleep 999
            replicas: 3
            env: {RELEASE: "{{ release }}"}
            networks: [back]
            publish: [{published_port: 8080, target_port: 80}]
            secrets: [{secret_name: key, filename: token}]
            configs: [{config_name: page, filename: page.html}]
            mounts: [{type: tmpfs, source: "", target: /scratch}, {source: /usr, target: /host, readonly: true}]
            placement: {constraints: [node.platform.os == linux]}
            limits: {memory: 64M}
            init: false
            stop_signal: KILL
            update_config: {parallelism: 3, monitor: 1s}
        - docker_container:
            name: solo
            image: localhost/box:1
            command: sleep 999
            env: {RELEASE: "{{ release }}"}
            networks: [{name: local}]
            volumes: ["data:/data"]
            published_ports: ["8081:80"]
            security_opts: ["no-new-privileges:true"]
            stop_signal: "9"
            comparisons: {env: strict}
    - tags: destroy
      block:
        - docker_container: {name: solo, state: absent}
        - docker_swarm_service: {name: web, state: absent}
        - docker_config: {name: page, state: absent}
        - docker_secret: {name: key, state: absent}
        - docker_volume: {name: data, state: absent}
        - docker_network: {name: local, state: absent}
        - docker_network: {name: back, state: absent}
