//! Converts the objects that services share: networks, volumes, secrets and configs. Pure.

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use skep_proto::expand::check_file_template;
use skep_proto::file::{Content, FileKind};
use skep_proto::network::{NetworkSpec, Predefined};
use skep_proto::validate;

use super::Names;
use super::fields::Fields;
use crate::stack::compose::Contents;
use crate::stack::desired::{DesiredFile, DesiredNetwork, NAMESPACE};
use crate::stack::location::ComposeError;

/// Returns the cluster name and whether the object is external. The name is `name` if given, else the key if external,
/// else `STACK_KEY`.
fn name(key: &str, fields: &Fields<'_>, names: &Names<'_>) -> Result<(String, bool), ComposeError> {
    let external = fields.flag("external")?;
    let name = match fields.text("name")? {
        Some(name) => name.to_owned(),
        None if external => key.to_owned(),
        None => names.prefixed(key),
    };
    Ok((name, external))
}

fn labels(
    fields: &Fields<'_>,
    names: &Names<'_>,
) -> Result<BTreeMap<String, String>, ComposeError> {
    let mut labels = fields.table("labels")?;
    labels.insert(NAMESPACE.into(), names.stack.to_owned());
    Ok(labels)
}

/// Converts a network.
pub fn network(
    key: &str,
    fields: &Fields<'_>,
    names: &Names<'_>,
) -> Result<DesiredNetwork, ComposeError> {
    let (name, external) = name(key, fields, names)?;
    let driver = fields.text("driver")?.unwrap_or("overlay");
    if driver == "bridge" {
        if !external {
            fields.warn(
                "driver",
                "the network is created as an overlay, which spans all nodes",
            );
        }
    } else if driver != "overlay" {
        return Err(fields.wrong_at(
            "driver",
            format!("\"{driver}\": the networks of a stack are overlays; leave the line out"),
        ));
    }
    let (subnet, gateway, ip_range) = ranges(fields)?;
    let (mtu, encrypted) = driver_options(fields)?;
    let spec = NetworkSpec {
        name,
        labels: labels(fields, names)?,
        internal: fields.flag("internal")?,
        attachable: fields.flag("attachable")?,
        ingress: false,
        subnet,
        gateway,
        mtu,
        ip_range,
        encrypted,
    };
    if !external || Predefined::named(&spec.name).is_none() {
        validate::network(&spec).map_err(|error| fields.wrong(error))?;
    }
    Ok(DesiredNetwork {
        at: fields.place().clone(),
        spec,
        external,
    })
}

/// Returns the MTU, and whether the network is encrypted.
fn driver_options(fields: &Fields<'_>) -> Result<(Option<u16>, bool), ComposeError> {
    let mut options = fields.table("driver_opts")?;
    options.retain(|name, _| {
        let of_bridges = name.starts_with("com.docker.network.bridge.");
        if of_bridges {
            fields.warn(
                "driver_opts",
                format!("{name} is ignored: the network is an overlay"),
            );
        }
        !of_bridges
    });
    if let Some(warning) = validate::encryption_warning(&options) {
        fields.warn("driver_opts", warning);
    }
    let mtu = validate::network_options(&options)
        .map_err(|reason| fields.wrong_at("driver_opts", reason))?;
    Ok((mtu, validate::is_encrypted(&options)))
}

/// The subnet, the gateway, and the range from which addresses are allocated.
type Ranges = (Option<Ipv4Net>, Option<Ipv4Addr>, Option<Ipv4Net>);

fn ranges(fields: &Fields<'_>) -> Result<Ranges, ComposeError> {
    let Some(ipam) = fields.below("ipam")? else {
        return Ok(Ranges::default());
    };
    if let Some(driver) = ipam.text("driver")?.filter(|driver| *driver != "default") {
        return Err(ipam.wrong_at(
            "driver",
            format!("\"{driver}\": only the default driver is supported"),
        ));
    }
    let mut configs = ipam.items("config")?;
    configs.retain(|config| {
        let subnet = config.text("subnet").ok().flatten().unwrap_or_default();
        skep_proto::validate::refuse_ipv6(subnet)
            .inspect_err(|error| config.warn("subnet", format!("{subnet} is ignored: {error}")))
            .is_ok()
    });
    if configs.len() > 1 {
        return Err(ipam.wrong_at(
            "config",
            "a network can have only one subnet; remove the others",
        ));
    }
    let Some(config) = configs.first() else {
        return Ok(Ranges::default());
    };
    let range = |key| {
        config.read(key, |text| {
            text.parse()
                .map_err(|_| format!("\"{text}\" is not a range such as 10.5.0.0/16"))
        })
    };
    let gateway = config.read("gateway", |text| {
        text.parse()
            .map_err(|_| format!("\"{text}\" is not an address such as 10.5.0.1"))
    })?;
    Ok((range("subnet")?, gateway, range("ip_range")?))
}

/// A volume as defined in the file.
pub struct VolumeDefinition {
    /// Its name on the node.
    pub name: String,
    /// Its driver.
    pub driver: Option<String>,
    /// Its driver options.
    pub options: BTreeMap<String, String>,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
}

/// Converts a volume. It is created on each node where a task needs it.
pub fn volume(
    key: &str,
    fields: &Fields<'_>,
    names: &Names<'_>,
) -> Result<VolumeDefinition, ComposeError> {
    let (name, external) = name(key, fields, names)?;
    let (driver, options) = (fields.owned("driver")?, fields.table("driver_opts")?);
    validate::volume_driver("driver", driver.as_deref(), &BTreeMap::new())
        .map_err(|error| fields.wrong_at("driver", error.reason))?;
    Ok(VolumeDefinition {
        name,
        driver,
        options,
        labels: if external {
            BTreeMap::new()
        } else {
            labels(fields, names)?
        },
    })
}

/// Converts a secret or config, and reads its content.
pub fn secret_or_config(
    kind: FileKind,
    key: &str,
    fields: &Fields<'_>,
    names: &Names<'_>,
    contents: &Contents,
    read: &dyn Fn(&str) -> io::Result<Vec<u8>>,
) -> Result<DesiredFile, ComposeError> {
    let (name, external) = name(key, fields, names)?;
    let sources = ["file", "environment", "content"];
    let given: Vec<&str> = sources
        .into_iter()
        .filter(|source| fields.get(source).is_some())
        .collect();
    let content = match given[..] {
        [] if external => None,
        [] => {
            return Err(fields
                .wrong("no content source: set file, environment or content, or external: true"));
        }
        [source] if external => {
            fields.warn(
                source,
                "it is ignored: the content of an external object is in the cluster",
            );
            None
        }
        ["file"] => Some(read(fields.needed("file")?).map_err(|error| {
            let reason = if error.kind() == io::ErrorKind::NotFound {
                "does not exist".to_owned()
            } else {
                format!("cannot be read: {error}")
            };
            let file = fields.text("file").ok().flatten().unwrap_or_default();
            fields.wrong_at("file", format!("{file} {reason}"))
        })?),
        ["environment"] => {
            let variable = fields.needed("environment")?;
            let section = match kind {
                FileKind::Secret => "secrets",
                FileKind::Config => "configs",
            };
            let value = contents.get(section, key, variable).ok_or_else(|| {
                fields.wrong_at("environment", format!("variable {variable} is not set"))
            })?;
            Some(value.into())
        }
        ["content"] => fields.any_text("content")?.map(Vec::from),
        [first, second, ..] => {
            return Err(fields.wrong_at(
                second,
                format!("its content comes from {first} already; set only one source"),
            ));
        }
        [_] => None,
    };
    let template = match fields.text("template_driver")? {
        None => false,
        Some("golang") => true,
        Some(other) => {
            let reason = format!("\"{other}\": the only supported driver is golang");
            return Err(fields.wrong_at("template_driver", reason));
        }
    };
    if let Some(content) = &content {
        validate::content(kind, &name, content.len())
            .map_err(|error| fields.wrong(error.reason))?;
        let read = template.then(|| check_file_template(&Content::new(content.clone())));
        read.transpose().map_err(|error| fields.wrong(error))?;
    }
    Ok(DesiredFile {
        at: fields.place().clone(),
        name,
        template,
        labels: labels(fields, names)?,
        content,
    })
}
