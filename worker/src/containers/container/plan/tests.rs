//! Tests the precedence of image and service settings.

use super::*;

fn texts(list: &[&str]) -> Vec<String> {
    list.iter().map(|text| (*text).to_owned()).collect()
}

fn image() -> ImageConfig {
    ImageConfig {
        entrypoint: texts(&["/run"]),
        cmd: texts(&["default"]),
        env: texts(&["A=image", "PATH=/own"]),
        working_dir: "/srv".to_owned(),
        ..ImageConfig::default()
    }
}

#[test]
fn service_arguments_override_the_image() {
    let check = |entrypoint: &[&str], args: &[&str], expected: &[&str]| {
        let spec = ContainerSpec {
            entrypoint: texts(entrypoint),
            args: texts(args),
            ..ContainerSpec::new("x")
        };
        assert_eq!(arguments(&image(), &spec).unwrap(), expected);
    };
    check(&[], &[], &["/run", "default"]);
    check(&[], &["x"], &["/run", "x"]);
    check(&["/own", "-v"], &[], &["/own", "-v"]);
    check(&["/own"], &["x"], &["/own", "x"]);
    assert!(arguments(&ImageConfig::default(), &ContainerSpec::new("x")).is_err());
}

#[test]
fn service_environment_overrides_the_image() {
    let mut spec = ContainerSpec {
        env: texts(&["A=mine", "HOME"]),
        ..ContainerSpec::new("x")
    };
    let all = environment(&image(), &spec, "host", "/root");
    assert_eq!(all, ["HOSTNAME=host", "PATH=/own", "A=mine"]);
    spec.tty = true;
    let all = environment(&image(), &spec, "host", "/root");
    assert_eq!(all[1..], ["TERM=xterm", "PATH=/own", "A=mine"]);
    spec.env.push("TERM=vt100".to_owned());
    let all = environment(&image(), &spec, "host", "/root");
    assert_eq!(all[1..], ["PATH=/own", "A=mine", "TERM=vt100"]);
}

#[test]
fn service_workdir_overrides_the_image() {
    let mut spec = ContainerSpec::new("x");
    assert_eq!(workdir(&image(), &spec, &[], &[]), Path::new("/srv"));
    assert_eq!(
        workdir(&ImageConfig::default(), &spec, &[], &[]),
        Path::new("/")
    );
    spec.workdir = Some("/own".to_owned());
    assert_eq!(workdir(&image(), &spec, &[], &[]), Path::new("/own"));
}

#[test]
fn stop_signals_have_names_and_numbers() {
    for (name, number) in [
        ("SIGQUIT", Some(3)),
        ("term", Some(15)),
        ("9", Some(9)),
        ("SIGRTMIN+3", Some(37)),
        ("99", None),
        ("SIGNOTHING", None),
    ] {
        let image = ImageConfig {
            stop_signal: name.to_owned(),
            ..image()
        };
        assert_eq!(stop_signal(&image).ok(), number, "{name}");
    }
}

#[test]
fn an_empty_word_clears_the_entrypoint_of_an_image() {
    let image = ImageConfig {
        entrypoint: texts(&[""]),
        ..image()
    };
    let found = arguments(&image, &ContainerSpec::new("x"));
    assert_eq!(found.unwrap(), ["default"]);
}

#[test]
fn a_working_directory_behind_a_dangling_link_is_its_target() {
    let layer = tempfile::tempdir().unwrap();
    let layers = [layer.path().to_owned()];
    let found = || workdir(&image(), &ContainerSpec::new("x"), &layers, &[]);
    assert_eq!(found(), Path::new("/srv"));
    std::os::unix::fs::symlink("var/www", layer.path().join("srv")).unwrap();
    assert_eq!(found(), Path::new("/var/www"));
}
