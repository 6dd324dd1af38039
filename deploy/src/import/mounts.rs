//! Imports a service's mounts. Pure.

use std::mem::take;

use skep_docker::model::{Mount, given, to_json};

use super::draft::Draft;
use super::shared::Shared;

/// Adds a mount to the service.
pub fn mount(draft: &mut Draft<'_>, mut mount: Mount, shared: &mut Shared<'_>) {
    let kind = given(take(&mut mount.kind)).unwrap_or_else(|| "bind".into());
    let target = take(&mut mount.target);
    let mut entries = vec![("type", draft.text(&kind)), ("target", draft.text(&target))];
    entries.extend(take(&mut mount.read_only).then(|| ("read_only", draft.plain(true))));
    let mut options = Vec::new();
    match kind.as_str() {
        "bind" => {
            let it = mount.options.bind.take().unwrap_or_default();
            entries.push(("source", draft.text(take(&mut mount.source))));
            options.extend(given(it.propagation).map(|it| ("propagation", draft.text(it))));
            let recursive = (it.non_recursive == Some(true)).then(|| draft.text("disabled"));
            options.extend(recursive.map(|it| ("recursive", it)));
        }
        "volume" => {
            let mut it = mount.options.volume.take().unwrap_or_default();
            options.extend(take(&mut it.no_copy).then(|| ("nocopy", draft.plain(true))));
            let subpath = it.subpath.take().and_then(given);
            options.extend(subpath.map(|it| ("subpath", draft.text(it))));
            if let Some(name) = given(take(&mut mount.source)) {
                let (driver, labels) = (take(&mut it.driver), take(&mut it.labels));
                let key = shared.volume(&name, driver, labels, draft.notes);
                entries.push(("source", draft.text(key)));
            }
            draft.lose_rest("VolumeOptions.", to_json(&it));
        }
        "tmpfs" => {
            let it = mount.options.tmpfs.take().unwrap_or_default();
            options.extend(given(it.size).map(|it| ("size", draft.plain(it))));
            options.extend(given(it.mode).map(|it| ("mode", draft.plain(format!("{it:04o}")))));
            let words = it.options.iter().flatten().map(|it| it.join("="));
            options.extend(given(words.collect()).map(|it| ("options", draft.texts(it))));
        }
        _ => {
            let reason =
                format!("mounts of type {kind} are not supported; {target} is not mounted");
            return draft.lose("volumes", &reason);
        }
    }
    entries.extend((!options.is_empty()).then(|| (kind.as_str(), draft.map(options))));
    draft.push(&["volumes"], draft.map(entries));
    draft.lose_rest(&format!("mount at {target}: "), to_json(&mount));
}
