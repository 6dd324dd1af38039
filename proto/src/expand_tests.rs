//! Expansion of Docker's templates, and the errors for invalid ones.

use std::collections::BTreeMap;

use super::*;
use crate::ids::{ConfigId, SecretId};
use crate::spec::VolumeUse;

fn service(edit: impl FnOnce(&mut ContainerSpec)) -> ServiceSpec {
    let mut container = ContainerSpec::new("x");
    edit(&mut container);
    let mut spec = ServiceSpec::new("web", TaskSpec::new(container));
    spec.labels = BTreeMap::from([("tier".to_owned(), "front".to_owned())]).into();
    spec
}

fn filled(edit: impl FnOnce(&mut ContainerSpec)) -> Result<ContainerSpec, String> {
    let spec = service(edit);
    let right = check_spec_templates(&spec.task.container, None);
    let filled =
        right.and_then(|()| TemplateContext::sample(&spec).container(&spec.task.container));
    filled.map_err(|error| error.to_string())
}

fn env(text: &str) -> Result<String, String> {
    filled(|container| container.env = vec![text.to_owned()]).map(|mut it| it.env.remove(0))
}

#[test]
fn every_docker_placeholder_is_expanded() {
    let (task, one) = (TaskId::new(1), NodeId::new(1));
    for (template, expected) in [
        ("{{.Service.ID}}", ServiceId::new(1).to_string()),
        ("{{.Service.Name}}", "web".to_owned()),
        ("{{.Service.Labels.tier}}", "front".to_owned()),
        ("{{index .Service.Labels \"none\"}}", String::new()),
        ("{{.Node.ID}}", one.to_string()),
        ("{{.Node.Hostname}}", "node-1".to_owned()),
        (
            "{{.Node.Platform.OS}}/{{.Node.Platform.Architecture}}",
            "linux/x86_64".to_owned(),
        ),
        ("{{.Task.ID}}", task.to_string()),
        ("{{.Task.Name}}", format!("web.1.{task}")),
        ("a-{{.Task.Slot}}", "a-1".to_owned()),
        (
            "{{join \"-\" .Service.Name .Task.Slot}}",
            "web-1".to_owned(),
        ),
        ("a\\tb{{\"{{\"}}", "a\\tb{{".to_owned()),
    ] {
        assert_eq!(env(&format!("X={template}")), Ok(format!("X={expected}")));
    }
}

#[test]
fn only_host_name_and_mounts_are_expanded() {
    let slot = "{{.Task.Slot}}";
    let spec = filled(|container| {
        container.hostname = Some(format!("web-{slot}"));
        container.args = vec![slot.to_owned()];
        container.env = vec![slot.to_owned()];
        let volume = VolumeUse {
            name: Some(format!("cache-{slot}")),
            labels: BTreeMap::from([("of".to_owned(), slot.to_owned())]),
            ..VolumeUse::default()
        };
        container.mounts = vec![Mount {
            source: MountSource::Volume(volume),
            target: format!("/cache/{slot}"),
            read_only: false,
        }];
    });
    let spec = spec.unwrap();
    assert_eq!(spec.hostname.as_deref(), Some("web-1"));
    assert_eq!((&*spec.args[0], &*spec.env[0]), (slot, slot));
    assert_eq!(spec.mounts[0].target, "/cache/1");
    let MountSource::Volume(volume) = &spec.mounts[0].source else {
        panic!("{spec:?}");
    };
    assert_eq!(volume.name.as_deref(), Some("cache-1"));
    assert_eq!(volume.labels["of"], "1");
}

#[test]
fn template_errors_give_the_position_and_the_nearest_name() {
    for (template, words) in [
        (
            "{{.Task.Slto}}",
            "--env: X: template:1:3: there is no field .Slto; did you mean .Slot?",
        ),
        (
            "{{if false}}\n {{.Node.Hostnam}}{{end}}",
            "template:2:4: there is no field .Hostnam; did you mean .Hostname?",
        ),
        (
            "{{.Service.Labels.teir}}",
            "no key .teir; did you mean .tier?",
        ),
        ("{{env \"X\"}}", "there is no function \"env\""),
        ("{{.Task.Slot", "}} is missing"),
        (
            "{{if eq .Task.Slot 1}}x{{end}}",
            "cannot compare a string with a number",
        ),
    ] {
        let error = env(&format!("X={template}")).unwrap_err();
        assert!(error.contains(words), "{template}: {error}");
    }
}

fn given<I>(id: I, name: &str, target: &str) -> FileUse<I> {
    FileUse {
        id,
        name: name.into(),
        target: target.into(),
        uid: 0,
        gid: 0,
        mode: 0o444,
        revision: None,
    }
}

fn file(template: &str) -> Result<String, String> {
    let spec = service(|container| {
        container.env = vec!["MODE=old".into(), "MODE=new".into()];
        container.secrets = vec![given(SecretId::new(1), "db-key", "/run/secrets/key")];
        container.configs = vec![given(ConfigId::new(1), "site", "/etc/site")];
    });
    let contents = |id: FileId| Some(Content::new(format!("{}!", id.kind()).into_bytes()));
    let content = Content::new(template.as_bytes().to_vec());
    let filled = TemplateContext::sample(&spec).file(&content, &spec.task.container, &contents);
    let filled = filled.map_err(|error| error.to_string())?;
    Ok(String::from_utf8_lossy(filled.bytes()).into_owned())
}

#[test]
fn file_templates_read_variables_secrets_and_configs() {
    for (template, expected) in [
        ("{{env \"MODE\"}}{{env \"NONE\"}}\\n", "new\\n"),
        ("{{secret \"key\"}}{{secret \"db-key\"}}", "secret!secret!"),
        ("{{config \"/etc/site\"}} {{.Task.Slot}}", "config! 1"),
    ] {
        assert_eq!(file(template).as_deref(), Ok(expected));
    }
    let error = file("{{secret \"db-kye\"}}").unwrap_err();
    let words = "has no secret \"db-kye\"; did you mean \"db-key\"?";
    assert!(error.contains(words), "{error}");
}

#[test]
fn text_from_before_templates_stays_unchanged() {
    let container = |env: &str| {
        let mut container = ContainerSpec::new("x");
        container.env = vec![env.to_owned()];
        container
    };
    let old = container("FORMAT={{ .Data }}");
    assert!(check_spec_templates(&old, None).is_err());
    assert_eq!(check_spec_templates(&old, Some(&old)), Ok(()));
    assert!(check_spec_templates(&container("FORMAT={{ .Date }}"), Some(&old)).is_err());
    assert!(!has_templates(&old));
    assert!(has_templates(&container("A={{.Task.Slot}}")));
    let filled = TemplateContext::sample(&service(|_| ())).container(&old);
    assert_eq!(filled, Ok(old));
}

#[test]
fn errors_do_not_reveal_secret_content() {
    for template in [
        "{{index \"a\" (secret \"key\")}}",
        "{{secret (secret \"key\")}}",
        "{{config (secret \"key\")}}",
    ] {
        let error = file(template).unwrap_err();
        assert!(!error.contains("secret!"), "{template}: {error}");
    }
}

#[test]
fn unbounded_template_output_is_stopped() {
    let text = "x".repeat(100_000);
    let copies = format!("{{{{range split (printf \"%4096d\" 1) \"\"}}}}{text}{{{{end}}}}");
    assert!(file(&copies).unwrap_err().contains("does too much"));
    let entries = |number: usize| {
        filled(|container| container.env = vec![format!("A={copies}"); number]).map(|_| ())
    };
    assert!(entries(1).unwrap_err().contains("does too much"));
    let text = "x".repeat(300);
    let large = format!("{{{{range split (printf \"%4096d\" 1) \"\"}}}}{text}{{{{end}}}}");
    assert!(file(&large).unwrap_err().contains("the limit for a file"));
    // One of them may be so large, and all together not.
    assert!(env(&format!("A={large}")).is_ok());
    let many = filled(|container| container.env = vec![format!("A={large}"); 60]);
    assert!(many.unwrap_err().contains("does too much"));
    // Each space is looked at once.
    let spaces = format!("{{{{ {} \"a\" }}}}", " ".repeat(900_000));
    assert_eq!(file(&spaces).as_deref(), Ok("a"));
    let doubles = "{{$s := \"0123456789\"}}{{range split \"a,a,a,a,a,a,a,a,a,a,a,a,a,a,a,a,a,a,a,a,a,a,a,a,a,a,a,a,a,a,a\" \
                   \",\"}}{{$s = print $s $s}}{{end}}";
    assert!(file(doubles).unwrap_err().contains("does too much"));
    let wide = "{{$l := split (printf \"%4096d\" 1) \"\"}}{{range $l}}{{range $l}}{{range $l}}{{end}}{{end}}{{end}}";
    assert!(file(wide).unwrap_err().contains("does too much"));
}

#[test]
fn a_file_template_is_validated_without_a_service() {
    let check = |text: &[u8]| {
        check_file_template(&Content::new(text.to_vec())).map_err(|it| it.to_string())
    };
    assert_eq!(check(b"{{.Service.Labels.any}} {{secret \"any\"}}"), Ok(()));
    assert!(
        check(b"{{scret \"any\"}}")
            .unwrap_err()
            .contains("did you mean secret?")
    );
    assert!(check(b"\xff").unwrap_err().contains("UTF-8"));
}
