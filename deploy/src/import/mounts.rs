//! Imports a service's mounts. Pure.

use skep_docker::DockerFields;

use super::draft::Draft;
use super::shared::Shared;
use crate::stack::Node;

/// Adds a mount to the service.
pub fn mount(draft: &mut Draft<'_>, mut mount: DockerFields, shared: &mut Shared<'_>) {
    let kind = mount.text("Type").unwrap_or_else(|| "bind".into());
    let target = mount.text("Target").unwrap_or_default();
    let mut entries = vec![
        ("type", draft.text(kind.clone())),
        ("target", draft.text(target.clone())),
    ];
    if mount.flag("ReadOnly") {
        entries.push(("read_only", draft.plain(true)));
    }
    // It applies only to Docker on other operating systems.
    mount.forget(&["Consistency"]);
    match kind.as_str() {
        "bind" => entries.extend(bind(draft, &mut mount)),
        "volume" => entries.extend(volume(draft, &mut mount, shared)),
        "tmpfs" => entries.extend(tmpfs(draft, &mut mount)),
        _ => {
            let reason =
                format!("mounts of type {kind} are not supported; {target} is not mounted");
            return draft.lose("volumes", &reason);
        }
    }
    draft.push(&["volumes"], draft.map(entries));
    draft.lose_rest(&format!("mount at {target}: "), mount);
}

fn bind(draft: &mut Draft<'_>, mount: &mut DockerFields) -> Vec<(&'static str, Node)> {
    let source = mount.text("Source").unwrap_or_default();
    let mut entries = vec![("source", draft.text(source))];
    let Some(mut options) = mount.object("BindOptions") else {
        return entries;
    };
    let mut fields = Vec::new();
    if let Some(propagation) = options.text("Propagation") {
        fields.push(("propagation", draft.text(propagation)));
    }
    if options.flag("NonRecursive") {
        fields.push(("recursive", draft.text("disabled")));
    }
    // A node always creates a missing directory.
    options.forget(&["CreateMountpoint"]);
    draft.lose_rest("BindOptions.", options);
    if !fields.is_empty() {
        entries.push(("bind", draft.map(fields)));
    }
    entries
}

fn volume(
    draft: &mut Draft<'_>,
    mount: &mut DockerFields,
    shared: &mut Shared<'_>,
) -> Vec<(&'static str, Node)> {
    let mut entries = Vec::new();
    let mut options = mount.below("VolumeOptions");
    let mut fields = Vec::new();
    if options.flag("NoCopy") {
        fields.push(("nocopy", draft.plain(true)));
    }
    if let Some(subpath) = options.text("Subpath") {
        fields.push(("subpath", draft.text(subpath)));
    }
    if let Some(name) = mount.text("Source") {
        let key = shared.volume(&name, &mut options, draft.notes);
        entries.push(("source", draft.text(key)));
    }
    draft.lose_rest("VolumeOptions.", options);
    if !fields.is_empty() {
        entries.push(("volume", draft.map(fields)));
    }
    entries
}

fn tmpfs(draft: &mut Draft<'_>, mount: &mut DockerFields) -> Vec<(&'static str, Node)> {
    let mut options = mount.below("TmpfsOptions");
    let mut fields = Vec::new();
    if let Some(size) = options.positive("SizeBytes") {
        fields.push(("size", draft.plain(size)));
    }
    if let Some(mode) = options.positive("Mode") {
        fields.push(("mode", draft.plain(format!("{mode:04o}"))));
    }
    let extra = options.joined("Options", "=");
    if !extra.is_empty() {
        fields.push(("options", draft.texts(extra)));
    }
    draft.lose_rest("TmpfsOptions.", options);
    match fields.is_empty() {
        true => Vec::new(),
        false => vec![("tmpfs", draft.map(fields))],
    }
}
