//! Tests each guard of a token for `shop` and `pr-*`, beside the stacks `blog` and `shop_eu`.

use skep_proto::ids::{NetworkId, SecretId, ServiceId, TokenId};
use skep_proto::image::Image;
use skep_proto::network::Predefined;
use skep_proto::spec::{
    ContainerSpec, Device, FileUse, IpcMode, LogDriver, Mount, MountSource, NetworkUse, PidMode,
    PortSpec, Propagation, Protocol, PublishMode, Seccomp, TaskSpec, UsernsMode, VolumeUse,
};
use skep_proto::time::WallTime;
use skep_proto::token::{DeployScope, StoredToken, Token, TokenRole, TokenSpec};
use tonic::Code;

use super::*;
use crate::builders;
use crate::record::{decode_entry, encode_entry};
use crate::state::stacks::StackRecord;
use crate::state::{Change, Entry};

const ACTOR: &str = "token:ci@10.0.0.1";
const BLOG_IMAGE: Digest = Digest([7; 32]);

fn spec(stack: &str, name: &str, edit: impl FnOnce(&mut ServiceSpec)) -> ServiceSpec {
    let mut spec = ServiceSpec::new(name, TaskSpec::new(ContainerSpec::new("nginx:1")));
    label(&mut spec, STACK_LABEL, stack);
    edit(&mut spec);
    spec
}

fn label(spec: &mut ServiceSpec, key: &str, value: &str) {
    spec.labels.insert(key.to_owned(), value.to_owned());
}

fn mount(spec: &mut ServiceSpec, source: MountSource, read_only: bool) {
    spec.task.container.mounts.push(Mount {
        source,
        target: "/data".to_owned(),
        read_only,
    });
}

fn bind(spec: &mut ServiceSpec, read_only: bool) {
    let path = "/srv".to_owned();
    mount(
        spec,
        MountSource::Bind {
            path,
            propagation: Propagation::Rprivate,
            recursive: true,
        },
        read_only,
    );
}

fn volume(spec: &mut ServiceSpec, name: &str, device: Option<&str>) {
    let options = Labels::from_iter(device.map(|device| ("device".to_owned(), device.to_owned())));
    mount(
        spec,
        MountSource::Volume(VolumeUse {
            name: Some(name.to_owned()),
            options,
            ..VolumeUse::default()
        }),
        false,
    );
}

fn attach(spec: &mut ServiceSpec, network: NetworkId) {
    spec.task.networks.push(NetworkUse {
        network,
        aliases: Vec::new(),
    });
}

fn secret(spec: &mut ServiceSpec) {
    let name = "blog_key".to_owned();
    let used = FileUse {
        id: SecretId::new(1),
        target: name.clone(),
        name,
        uid: 0,
        gid: 0,
        mode: 0,
        revision: None,
    };
    spec.task.container.secrets.push(used);
}

fn publish(spec: &mut ServiceSpec, published: Option<u16>) {
    spec.ports.push(PortSpec {
        protocol: Protocol::Tcp,
        target: 80,
        published,
        mode: PublishMode::Ingress,
        address: None,
    });
}

fn device(spec: &mut ServiceSpec) {
    let [source, target, permissions] = ["/dev/sda", "/dev/sda", "r"].map(str::to_owned);
    spec.task.container.privileges.devices.push(Device {
        source,
        target,
        permissions,
    });
}

fn syslog(spec: &mut ServiceSpec) {
    spec.task.log = Some(LogDriver {
        name: "syslog".to_owned(),
        options: Labels::new(),
    });
}

fn grant(stacks: &[&str], allowed: &[&str]) -> Grant {
    let owned = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect();
    Grant {
        stacks: owned(stacks),
        allowed: owned(allowed),
    }
}

fn cluster(allowed: &[&str]) -> State {
    let specs = [
        spec("shop", "shop_files", |spec| bind(spec, true)),
        spec("shop_eu", "shop_eu_web", |_| ()),
        spec("blog", "blog_web", |spec| volume(spec, "shop_lent", None)),
    ];
    let services = specs
        .into_iter()
        .zip(1..)
        .map(|(spec, id)| builders::service(ServiceId::new(id), spec));
    let mut changes = Vec::from_iter(services.map(|service| Change::PutService(Arc::new(service))));

    let id = TokenId::new(1);
    let spec = TokenSpec {
        name: "ci".to_owned(),
        role: TokenRole::Deploy(DeployScope::default()),
    };
    let token = Token {
        id,
        version: 0,
        created: WallTime::default(),
        by: String::new(),
        expires: None,
        spec,
    };
    changes.push(Change::PutToken(Arc::new(StoredToken {
        token,
        digest: Digest([1; 32]),
    })));
    let image = Image {
        name: "blog_web:latest".to_owned(),
        digest: BLOG_IMAGE,
        size: 1,
        named_by: None,
    };
    changes.push(Change::PutImage(Arc::new(image)));

    let rights = StackRecord::Grant(id, Arc::new(grant(&["shop", "pr-*"], allowed)));
    let entry = Entry {
        changes,
        ..Entry::default()
    }
    .with(vec![rights.into_change()]);
    let mut state = State::default();
    let outcome = state.apply(1, &decode_entry(&encode_entry(&entry)).unwrap());
    assert!(outcome.is_fully_applied(), "{outcome:?}");
    State::from_objects(state.objects())
}

fn check(allowed: &[&str], spec: &ServiceSpec) -> Result<(), Status> {
    Access::of(&cluster(allowed), ACTOR)?.check_spec(spec, None)
}

type Edit = fn(&mut ServiceSpec);

/// Each with the entry of `--allow` that it needs.
const REFUSED: &[(&str, Edit)] = &[
    ("bind=/srv", |spec| bind(spec, false)),
    ("volume=blog_data", |spec| volume(spec, "blog_data", None)),
    ("volume=shop_eu_data", |spec| {
        volume(spec, "shop_eu_data", None)
    }),
    ("volume=shop_lent", |spec| volume(spec, "shop_lent", None)),
    ("volume=shop_{{.Node.ID}}", |spec| {
        volume(spec, "shop_{{.Node.ID}}", None)
    }),
    ("setting=driver_opts", |spec| {
        volume(spec, "shop_data", Some("/"))
    }),
    ("network=host", |spec| {
        attach(spec, Predefined::named("host").unwrap().id())
    }),
    ("secret=blog_key", secret),
    ("port=22", |spec| publish(spec, Some(22))),
    ("image=blog_web:latest", |spec| {
        spec.task.container.image.name = "blog_web".into()
    }),
    ("image=0707:latest", |spec| {
        spec.task.container.image.name = "0707".into()
    }),
    ("label=skep.priority", |spec| {
        label(spec, "skep.priority", "9")
    }),
    ("label=skep.future", |spec| label(spec, "skep.future", "on")),
    ("label=traefik.enable", |spec| {
        label(spec, "traefik.enable", "true")
    }),
    ("label=skep.apparmor", |spec| {
        drop(
            spec.task
                .container
                .labels
                .insert("skep.apparmor".into(), "unconfined".into()),
        )
    }),
    ("setting=privileged", |spec| {
        spec.task.container.privileges.privileged = true
    }),
    ("setting=cap_add:SYS_ADMIN", |spec| {
        spec.task
            .container
            .privileges
            .cap_add
            .push("cap_sys_admin".into())
    }),
    ("setting=security_opt", |spec| {
        spec.task.container.privileges.seccomp = Seccomp::Unconfined
    }),
    ("setting=devices:/dev/sda", device),
    ("setting=logging", syslog),
    ("setting=pid", |spec| {
        spec.task.container.namespaces.pid = PidMode::Host
    }),
    ("setting=ipc", |spec| {
        spec.task.container.namespaces.ipc = IpcMode::Host
    }),
    ("setting=userns_mode", |spec| {
        spec.task.container.namespaces.user = UsernsMode::Host
    }),
    ("setting=oom_score_adj", |spec| {
        spec.task.container.oom_score_adj = -1
    }),
];

#[test]
fn what_reaches_outside_needs_the_entry_that_the_refusal_names() {
    for (entry, edit) in REFUSED {
        let spec = spec("shop", "shop_web", edit);
        let refusal = check(&[], &spec).expect_err(entry);
        assert!(
            refusal.message().ends_with(&format!("--allow '{entry}'")),
            "{entry}: {refusal}"
        );
        check(&[entry], &spec).expect(entry);
        Access::of(&cluster(&[]), "root@node")
            .unwrap()
            .check_spec(&spec, None)
            .expect(entry);
    }
}

#[test]
fn a_stack_may_use_what_is_its_own_or_was_given_to_it() {
    let edits: [Edit; 5] = [
        |spec| bind(spec, true),
        |spec| volume(spec, "{{.Service.Name}}-{{.Task.Slot}}", None),
        |spec| publish(spec, None),
        |spec| label(spec, "skep.backup", "@daily"),
        |spec| spec.task.container.image.name = "localhost/shop/web".into(),
    ];
    for edit in edits {
        check(&[], &spec("shop", "shop_web", edit)).unwrap();
    }
    check(&[], &spec("pr-7", "pr-7_web", |_| ())).unwrap();

    for spec in [
        spec("pr-7", "pr-7_web", |spec| bind(spec, true)),
        spec("shop", "shop_web", |spec| {
            spec.task.container.image.digest = Some(BLOG_IMAGE)
        }),
        spec("shop", "shop_web", |spec| spec.labels.clear()),
        spec("shop", "blog_api", |_| ()),
        spec("shop", "shop_eu_api", |_| ()),
        spec("blog", "blog_api", |_| ()),
    ] {
        assert!(check(&[], &spec).is_err(), "{spec:?}");
    }
}

#[test]
fn a_foreign_name_is_refused_whether_or_not_it_exists() {
    let state = cluster(&[]);
    let access = Access::of(&state, ACTOR).unwrap();
    let codes = ["shop_files", "shop_none", "blog_web", "blog_none"]
        .map(|name| access.service(name).err().map(|status| status.code()));
    assert_eq!(
        codes,
        [
            None,
            Some(Code::NotFound),
            Some(Code::PermissionDenied),
            Some(Code::PermissionDenied)
        ]
    );
    assert!(Access::of(&state, "token:revoked@10.0.0.1").is_err());
}

#[test]
fn a_build_names_and_reads_only_images_of_its_stack() {
    let access = BuildAccess::of(cluster(&["build=team/app"]), ACTOR)
        .unwrap()
        .unwrap();
    for tag in [
        "shop_web",
        "localhost/shop:2",
        "localhost/pr-7/web",
        "team/app:3",
    ] {
        access.check_tags(&[tag.to_owned()]).expect(tag);
    }
    for tag in [
        "nginx:1",
        "shop",
        "blog_web",
        "shop_eu_web",
        "localhost/shop_eu",
        "shop_x/web",
    ] {
        assert!(access.check_tags(&[tag.to_owned()]).is_err(), "{tag}");
    }

    access.check_base("alpine").unwrap();
    for base in [
        "blog_web",
        &BLOG_IMAGE.to_string(),
        &format!("shop_web@{BLOG_IMAGE}"),
    ] {
        assert!(access.check_base(base).is_err(), "{base}");
    }
    assert!(access.check_network("host").is_err());
}

#[test]
fn a_grant_needs_stacks_and_known_kinds() {
    validate_grant(&grant(&["shop", "pr-*"], &["host=*.example.com"])).unwrap();
    for stack in ["*", "a*b", ""] {
        assert!(validate_grant(&grant(&[stack], &[])).is_err(), "{stack}");
    }
    for entry in ["bind=/srv/*", "hosts=a", "port=", "privileged"] {
        assert!(
            validate_grant(&grant(&["shop"], &[entry])).is_err(),
            "{entry}"
        );
    }
}

#[test]
fn a_secret_without_a_stack_label_belongs_to_the_stack_in_its_name() {
    let state = cluster(&[]);
    let access = Access::of(&state, ACTOR).unwrap();
    for (name, stack, is_seen) in [
        ("shop_pw", None, true),
        ("shop_pw", Some("blog"), false),
        ("shop_eu_pw", None, false),
        ("pw", None, false),
    ] {
        let labels = stack.map(|stack| (STACK_LABEL.to_owned(), stack.to_owned()));
        let file = File {
            id: SecretId::new(1).into(),
            spec: skep_proto::file::FileSpec {
                name: name.to_owned(),
                labels: labels.into_iter().collect(),
                template: false,
            },
            version: 1,
            created: WallTime::default(),
            updated: WallTime::default(),
            revisions: Vec::new(),
        };
        assert_eq!(access.sees_file(&file), is_seen, "{name}");
        // It is an administrator's, so the token cannot change it.
        assert!(access.check_owner(name, &file.spec.labels).is_err());
    }
}

#[test]
fn one_refusal_has_all_entries_as_words_of_a_shell() {
    let specs = [
        spec("shop", "shop_a", |spec| publish(spec, Some(22))),
        spec("shop", "shop_b", |spec| {
            publish(spec, Some(22));
            label(spec, "traefik.a'; reboot '", "");
        }),
    ];
    let state = cluster(&[]);
    let access = Access::of(&state, ACTOR).unwrap();
    let network = NetworkSpec {
        labels: [(STACK_LABEL.to_owned(), "shop".to_owned())].into(),
        subnet: Some("10.7.0.0/24".parse().unwrap()),
        name: "shop_net".to_owned(),
        internal: false,
        attachable: false,
        ingress: false,
        encrypted: false,
        gateway: None,
        ip_range: None,
        mtu: None,
    };
    let uses = PlannedUses {
        build_tags: ["shop_a", "web"].map(str::to_owned).into(),
        build_bases: ["alpine", "0123456789ab"].map(str::to_owned).into(),
        missing_secrets: ["shop_key", "key"].map(str::to_owned).into(),
        ..PlannedUses::default()
    };
    let lacking = access.lacking_beside_specs([&network], &uses).unwrap();
    let refusal = access.check_specs(specs.iter().map(|spec| (spec, None)), lacking);
    let command = r"skep token update ci --allow 'build=web:latest' --allow 'image=0123456789ab:latest' --allow 'label=traefik.a'\''; reboot '\''' --allow 'port=22' --allow 'secret=key' --allow 'setting=subnet'";
    assert!(refusal.unwrap_err().message().ends_with(command));
}

#[test]
fn every_service_option_is_free_unless_it_reaches_outside() {
    let refused = skep_proto::option::ALL.iter().filter(|option| {
        let spec = spec("shop", "shop_web", |spec| label(spec, option.label, "auto"));
        check(&[], &spec).is_err()
    });
    assert_eq!(
        Vec::from_iter(refused.map(|option| option.flag)),
        ["priority", "preempt", "backup-bind"]
    );
}
