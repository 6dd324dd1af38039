//! Generates a Compose project from a seed and the forms in `keys.txt`.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

/// The objects that services may refer to.
const OBJECTS: [(&str, &str, &str); 8] = [
    ("networks", "front", "null"),
    ("networks", "back", "{}"),
    ("volumes", "data", "null"),
    ("volumes", "logs", "{}"),
    ("secrets", "key", "{file: ./key.txt}"),
    ("secrets", "token", "{environment: BOTH}"),
    ("configs", "site", "{file: ./key.txt}"),
    ("configs", "inline", "{content: first}"),
];

/// Files and the way to call a tool on them.
#[derive(Default)]
pub struct Project {
    /// Contents by path.
    pub files: BTreeMap<String, String>,
    /// The files to name on the command line.
    pub named: Vec<String>,
    /// Flags that both tools have.
    pub flags: Vec<String>,
    /// The caller's environment.
    pub variables: BTreeMap<String, String>,
}

impl std::fmt::Display for Project {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        writeln!(f, "{:?} {:?} {:?}", self.named, self.flags, self.variables)?;
        for (path, text) in self
            .files
            .iter()
            .filter(|(path, _)| path.ends_with(".yaml"))
        {
            write!(f, "## {path}\n{text}")?;
        }
        Ok(())
    }
}

type Entries = BTreeMap<String, String>;

struct Generator<'a> {
    random: StdRng,
    /// Section, key and value.
    forms: Vec<[&'a str; 3]>,
    /// The service keys of this project. They are few, so that its files often set the same one.
    keys: Vec<&'a str>,
    project: Project,
}

/// Returns the project of a seed.
pub fn project(forms: &str, seed: u64) -> Project {
    let lines = forms.lines().filter(|line| !line.starts_with('#'));
    let forms = Vec::from_iter(lines.filter_map(|line| {
        let (section, entry) = line.split_once(' ')?;
        let (key, value) = entry.split_once(": ")?;
        Some([section, key, value])
    }));
    let mut random = StdRng::seed_from_u64(seed);
    let of_services = Vec::from_iter(forms.iter().filter(|[section, ..]| *section == "services"));
    let keys = Vec::from_iter((0..6).map(|_| of_services.choose(&mut random).unwrap()[1]));

    let mut generator = Generator {
        random,
        forms,
        keys,
        project: Project::default(),
    };
    generator.plain_files();
    let files = generator.compose_files();
    generator.call(files);
    generator.project
}

impl Generator<'_> {
    fn chance(&mut self, probability: f64) -> bool {
        self.random.random_bool(probability)
    }

    /// Replaces each `<a|b>` by one alternative.
    fn pick(&mut self, mut form: &str) -> String {
        let mut text = String::new();
        while let Some((before, rest)) = form.split_once('<') {
            let (alternatives, after) = rest.split_once('>').unwrap();
            text += before;
            text += Vec::from_iter(alternatives.split('|'))
                .choose(&mut self.random)
                .unwrap();
            form = after;
        }
        text + form
    }

    /// Returns a value of this form, which may have one merge tag.
    fn value(&mut self, form: &str) -> String {
        let text = self.pick(form);
        // A value can have only one tag.
        let text = format!("^{text}").replace("^!", "!");
        let places = text.matches('^').count();
        let chosen = self.random.random_range(0..places * 4 + 1);
        let mut parts = text.split('^');
        let mut value = parts.next().unwrap().to_owned();
        for (place, part) in parts.enumerate() {
            if place == chosen {
                value += &self.pick("<!reset|!override> ");
            }
            value += part;
        }
        value
    }

    fn entries(&mut self, section: &str, most: usize) -> Entries {
        let mut forms = self.forms.clone();
        forms.retain(|[of, key, _]| {
            *of == section && (section != "services" || self.keys.contains(key))
        });
        let mut entries = Entries::new();
        for _ in 0..self.random.random_range(0..=most) {
            let [_, key, form] = *forms.choose(&mut self.random).unwrap();
            entries.insert(self.pick(key), self.value(form));
        }
        entries
    }

    /// Returns a document. Its services may extend `bases`, and the earlier ones of their own.
    fn document(&mut self, services: &[&str], bases: &[&str], is_first: bool) -> String {
        let mut text = String::new();
        let has_anchor = self.chance(0.3);
        let common = self.entries("services", 2);
        if has_anchor {
            text += &format!("x-common: &common {}\n", flow(&common));
        }

        text += "services:\n";
        let mut bases = Vec::from_iter(bases.iter().map(|base| (*base).to_owned()));
        for name in services {
            let mut entries = self.entries("services", 4);
            if has_anchor && self.chance(0.5) {
                let alias = self.pick("<*common|*common|[*common]>");
                let meets_tag = |(key, value): (&String, &String)| match entries.get(key) {
                    Some(own) => own.contains('!') || value.contains('!'),
                    None => value.contains('!') && alias.starts_with('['),
                };
                if common.iter().any(meets_tag) {
                    text += "  # A tag meets a merge key.\n";
                }
                entries.insert("<<".into(), alias);
            }
            if !bases.is_empty() && self.chance(0.3) {
                entries.insert(
                    "extends".into(),
                    bases.choose(&mut self.random).unwrap().clone(),
                );
            }
            let is_replaced = !is_first && self.chance(0.04);
            if is_first || is_replaced {
                entries.insert("image".into(), (*name).to_owned());
            }
            let body = match flow(&entries) {
                body if is_replaced && !body.contains('!') && !has_anchor => {
                    format!("!override {body}")
                }
                _ if entries.is_empty() => self.pick("<{}|null>"),
                body => body,
            };
            text += &format!("  {name}: {body}\n");
            // Compose puts off extending a null service until a later file defines it.
            if body != "null" {
                bases.push(self.pick(&format!("<{name}|{{service: {name}}}>")));
            }
        }
        text
    }

    fn objects(&mut self, is_first: bool) -> String {
        let mut text = String::new();
        for section in ["networks", "volumes", "secrets", "configs"] {
            let mut entries = self.entries(section, 1);
            // Removing an object that is in use only gives an error.
            entries.retain(|_, value| !value.starts_with("!reset"));
            for (_, name, value) in OBJECTS
                .iter()
                .filter(|object| is_first && object.0 == section)
            {
                entries
                    .entry((*name).to_owned())
                    .or_insert((*value).to_owned());
            }
            if !entries.is_empty() {
                text += &format!("{section}: {}\n", flow(&entries));
            }
        }
        text
    }

    fn add(&mut self, path: &str, text: String) {
        self.project.files.insert(path.to_owned(), text);
    }

    /// Adds the files that a project may name, with other content in each directory.
    fn plain_files(&mut self) {
        for (directory, word) in [
            ("", "top"),
            ("inc/", "inc"),
            ("inc/deep/", "deep"),
            ("lib/", "lib"),
        ] {
            let own = if directory.is_empty() {
                ""
            } else {
                "OWN=own\n"
            };
            for (name, text) in [
                (".env", format!("BOTH={word}\nDOT_ONLY={word}\n{own}")),
                (
                    "other.env",
                    format!("DOT_ONLY=other-{word}\nYES=true\nCOUNT=5\n"),
                ),
                (
                    "a.env",
                    format!(
                        "A=a-{word}\nFROM_FILE=a\nURL=${{HOST:-}}/${{DOT_ONLY:-}}/${{OWN:-}}\n"
                    ),
                ),
                (
                    "b.env",
                    format!("FROM_FILE=b-{word}\nSHELL_ONLY\nCOPY=${{A:-}}\n"),
                ),
                (
                    "labels.env",
                    format!("a=file-{word}\ne=\"quoted ${{a}}\"\n"),
                ),
                ("key.txt", word.to_owned()),
            ] {
                self.add(&format!("{directory}{name}"), text);
            }
        }
    }

    /// Adds the Compose files, and returns those to merge.
    fn compose_files(&mut self) -> Vec<String> {
        let mut bases = Vec::new();
        if self.chance(0.5) {
            let text = self.document(&["root", "base"], &[], true);
            self.add("lib/base.yaml", text);
            bases.push("{file: lib/base.yaml, service: base}");
        }

        let mut services = vec!["web", "api"];
        let mut first = self.pick("<|||name: named\n|name: \"X-${BOTH}\"\n|version: '3.9'\n>");
        let mut first_bases = bases.clone();
        if self.chance(0.5) {
            first += &self.included();
            first_bases.push("part");
            services.push("part");
        }
        let own = if self.chance(0.3) {
            &services[..]
        } else {
            &services[..2]
        };
        first += &self.document(own, &first_bases, true);
        first += "  db: {image: db}\n  extra: {image: extra, profiles: [test]}\n";
        first += &self.objects(true);
        self.add("compose.yaml", first);

        let mut files = vec!["compose.yaml".to_owned()];
        for number in 0..self.random.random_range(0..=2) {
            let mut changed = services.clone();
            changed.retain(|_| self.chance(0.7));
            let mut text = self.pick("<||||name: later\n>");
            if !changed.is_empty() {
                text += &self.document(&changed, &bases, false);
            }
            text += &self.objects(false);

            if !text.is_empty() && self.chance(0.15) {
                let last = self.project.files.get_mut(files.last().unwrap()).unwrap();
                *last += &format!("---\n{text}");
            } else {
                let path = self.pick(&format!("<|lib/>over{number}.yaml"));
                self.add(&path, format!("# A comment.\n{text}"));
                files.push(path);
            }
        }
        files
    }

    /// Adds the files of a project with the service `part`, and returns the `include` for it.
    fn included(&mut self) -> String {
        let mut text = self.pick("<|name: inner\n>");
        if self.chance(0.3) {
            let deep = self.document(&["deep"], &[], true);
            self.add("inc/deep/compose.yaml", deep);
            text += "include: [deep/compose.yaml]\n";
        }
        text += &self.document(&["part"], &[], true);
        text += &self.objects(false);
        self.add("inc/compose.yaml", text);

        let include = self.pick(
            "<inc/compose.yaml|{path: inc/compose.yaml, env_file: inc/other.env}|{path: [inc/compose.yaml, inc/over.yaml]}|\
             {path: inc/compose.yaml, project_directory: inc}|inc/compose.yaml, inc/over.yaml>",
        );
        if include.contains("over.yaml") {
            let over = self.document(&["part"], &[], false);
            self.add("inc/over.yaml", over);
        }
        format!("include: [{include}]\n")
    }

    /// Chooses files, variables and profiles by flags, by the environment or by `.env`.
    fn call(&mut self, files: Vec<String>) {
        let mut settings = vec![
            self.pick("<||COMPOSE_PROFILES=debug|COMPOSE_PROFILES=test,debug|COMPOSE_PROFILES=*>"),
            self.pick("<||||COMPOSE_PROJECT_NAME=chosen>"),
        ];
        if self.chance(0.7) {
            self.project.named = files;
            settings.push(self.pick("<|||COMPOSE_FILE=absent.yaml>"));
        } else if self.chance(0.8) {
            settings.push(format!("COMPOSE_FILE={}", files.join(":")));
        } else {
            settings.push(format!("COMPOSE_FILE={}", files.join(",")));
            settings.push("COMPOSE_PATH_SEPARATOR=,".to_owned());
        }

        let mut exported = vec![
            "SHELL_ONLY=shell".to_owned(),
            "BOTH=exported".to_owned(),
            self.pick("<||||||COMPOSE_ENV_FILES=other.env|COMPOSE_ENV_FILES=.env,other.env|COMPOSE_DISABLE_ENV_FILE=1>"),
        ];
        if self.chance(0.5) {
            exported.extend(settings);
        } else {
            *self.project.files.get_mut(".env").unwrap() += &(settings.join("\n") + "\n");
        }
        let pairs = exported.iter().filter_map(|pair| pair.split_once('='));
        self.project.variables = pairs
            .map(|(name, value)| (name.into(), value.into()))
            .collect();

        let flags = self.pick("<|||--profile test|--profile debug> <||||--env-file other.env|--env-file other.env --env-file .env>");
        self.project.flags = flags.split_whitespace().map(str::to_owned).collect();
    }
}

fn flow(entries: &Entries) -> String {
    let entries = entries.iter().map(|(key, value)| format!("{key}: {value}"));
    format!("{{{}}}", Vec::from_iter(entries).join(", "))
}
