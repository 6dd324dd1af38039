//! Template errors become a task's status, so they must not quote a credential.

use std::collections::BTreeMap;
use std::sync::Arc;

use skep_proto::assignment::TemplateInputs;
use skep_proto::ids::{ConfigId, SecretId};
use skep_proto::spec::{Mount, MountSource, VolumeUse};
use skep_proto::task::TaskState;

use super::*;
use crate::agent::tests::{ME, task};

/// Stands for a credential.
const MARK: &str = "MARK";
/// A valid template that fails when it runs, with an error that quotes it.
const FAILS_WHEN_RUN: &str = "{{ with .Task }}{{ .MARK }}{{ end }}";

const SECRET: SecretId = SecretId::new(1);
const CONFIG: ConfigId = ConfigId::new(2);

fn used<I>(id: I, name: &str) -> FileUse<I> {
    FileUse {
        id,
        name: name.into(),
        target: format!("/run/{name}"),
        uid: 0,
        gid: 0,
        mode: 0o444,
        revision: None,
    }
}

fn templated_task() -> AssignedTask {
    AssignedTask {
        surroundings: Some(Arc::new(TemplateInputs {
            node: ME,
            hostname: "node-1".to_owned(),
            os: "linux".to_owned(),
            arch: "x86_64".to_owned(),
            labels: BTreeMap::new(),
        })),
        ..task(TaskState::Running)
    }
}

/// Returns the error of a task with the secret "key" and the config "page". `file` is the template `text`, and the other
/// one holds the credential.
fn file_error(file: FileId, text: &str) -> String {
    let mut task = templated_task();
    let container = &mut Arc::make_mut(&mut task.spec).container;
    container.secrets = vec![used(SECRET, "key")];
    container.configs = vec![used(CONFIG, "page")];
    let mut contents = Contents::new();
    for id in [FileId::from(SECRET), FileId::from(CONFIG)] {
        task.files.push(AssignedFile {
            file: id,
            revision: 1,
            signal: None,
            template: id == file,
        });
        let content = if id == file { text } else { MARK };
        contents.insert((id, 1), Content::new(content.as_bytes().to_vec()));
    }
    with_causes(&given(&task, &contents, &Local::default()).unwrap_err())
}

#[test]
fn a_template_error_does_not_quote_a_secret() {
    for text in ["{{ MARK }}", "{{ .MARK }}", FAILS_WHEN_RUN] {
        let quoted = file_error(CONFIG.into(), text);
        assert!(quoted.contains(MARK), "a config is quoted: {quoted}");
        let error = file_error(SECRET.into(), text);
        assert!(error.starts_with("secret \"key\": template:1:"), "{error}");
        assert!(!error.contains(MARK), "{error}");
    }
}

#[test]
fn a_template_error_of_a_config_does_not_quote_a_secret_that_it_reads() {
    let error = file_error(CONFIG.into(), "{{ secret (secret \"key\") }}");
    assert!(error.contains("the service has no such secret"), "{error}");
    assert!(!error.contains(MARK), "{error}");
}

#[test]
fn a_template_error_does_not_quote_a_volume_option() {
    let error_of = |volume| {
        let mut task = templated_task();
        Arc::make_mut(&mut task.spec).container.mounts = vec![Mount {
            source: MountSource::Volume(volume),
            target: "/data".to_owned(),
            read_only: false,
        }];
        with_causes(&expand_templates(&task).unwrap_err())
    };
    let quoted = error_of(VolumeUse {
        name: Some(FAILS_WHEN_RUN.to_owned()),
        ..VolumeUse::default()
    });
    assert!(quoted.contains(MARK), "a volume name is quoted: {quoted}");
    let error = error_of(VolumeUse {
        options: [("o".to_owned(), format!("password={FAILS_WHEN_RUN}"))].into(),
        ..VolumeUse::default()
    });
    assert!(error.starts_with("--mount: o: template:1:"), "{error}");
    assert!(!error.contains(MARK), "{error}");
}
