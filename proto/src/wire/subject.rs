//! Reads from any encoded request what it acts on. The build script selects the fields from the schema.

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

/// Fields by their tags.
type Fields = &'static [(u32, Field)];

enum Field {
    Name,
    /// A command line. Its arguments may be passwords.
    Program,
    Number(&'static str),
    Flag(&'static str),
    Choice(&'static str, &'static [(u64, &'static str)]),
    Preview,
    Nested(Fields),
}

const REQUESTS: &[(&str, Fields)] = include!(concat!(env!("OUT_DIR"), "/subjects.rs"));

/// What a request acts on. It has no variable, argument, label, option, credential or content.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Subject {
    /// Names, paths and switches.
    pub words: Vec<String>,
    /// The request asks only what would happen.
    pub is_preview: bool,
}

impl Subject {
    /// Reads the first message of the RPC `call`, as far as it is well-formed.
    pub fn of(call: &str, message: &[u8]) -> Self {
        let mut subject = Self::default();
        if let Some((_, fields)) = REQUESTS.iter().find(|(known, _)| *known == call) {
            subject.read(fields, message);
        }
        subject
    }

    fn read(&mut self, fields: Fields, mut rest: &[u8]) -> Option<()> {
        let mut has_program = false;
        while !rest.is_empty() {
            let (tag, wire_type) = decode_key(&mut rest).ok()?;
            let field = fields.iter().find(|(known, _)| *known == tag);
            match (field, wire_type) {
                (Some((_, field)), WireType::Varint) => {
                    self.number(field, decode_varint(&mut rest).ok()?);
                }
                (Some((_, field)), WireType::LengthDelimited) => {
                    let length = usize::try_from(decode_varint(&mut rest).ok()?).ok()?;
                    let value = rest.split_off(..length)?;
                    let text = || String::from_utf8_lossy(value).into_owned();
                    match field {
                        Field::Nested(inner) => self.read(inner, value)?,
                        Field::Name => self.words.push(text()),
                        Field::Program if !has_program => {
                            has_program = true;
                            // A whole shell line may have been given as the program.
                            let line = text();
                            let program = line.split([' ', '\t', '\n', '=']).next();
                            self.words.extend(program.map(str::to_owned));
                        }
                        _ => {}
                    }
                }
                _ => skip_field(wire_type, tag, &mut rest, DecodeContext::default()).ok()?,
            }
        }
        Some(())
    }

    fn number(&mut self, field: &Field, number: u64) {
        match field {
            Field::Number(name) => self.words.push(format!("{name}={number}")),
            Field::Flag(name) if number != 0 => self.words.push(format!("{name}=true")),
            Field::Choice(name, values) => {
                let value = values.iter().find(|(known, _)| *known == number);
                self.words
                    .extend(value.map(|(_, word)| format!("{name}={word}")));
            }
            // As for the handler, the last value counts.
            Field::Preview => self.is_preview = number != 0,
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;
    use crate::wire;

    #[test]
    fn a_subject_has_names_and_no_values() {
        let secret = wire::CreateFileRequest {
            kind: wire::FileKind::Secret.into(),
            spec: Some(wire::FileSpec {
                name: "db".into(),
                ..Default::default()
            }),
            content: b"hunter2".to_vec(),
            ..Default::default()
        };
        let subject = Subject::of("/skep.v1.Control/CreateFile", &secret.encode_to_vec());
        assert_eq!(subject.words, ["kind=secret", "db"]);

        for (args, program) in [
            (["mysql", "-phunter2"], "mysql"),
            (["PW=hunter2 psql", "x"], "PW"),
        ] {
            let what = Some(wire::exec_input::What::Start(wire::ExecStart {
                reference: "db.1".into(),
                args: args.map(str::to_owned).into(),
                env: vec!["PW=hunter2".into()],
                ..Default::default()
            }));
            let bytes = wire::ExecInput { what }.encode_to_vec();
            assert_eq!(
                Subject::of("/skep.v1.Streams/Exec", &bytes).words,
                ["db.1", program]
            );
            assert_eq!(
                Subject::of("/skep.v1.Streams/Exec", &bytes[..5]),
                Subject::default()
            );
        }
    }

    #[test]
    fn a_dry_run_is_a_preview() {
        for only_try in [false, true] {
            let request = wire::UpdateServiceRequest {
                only_try,
                ..Default::default()
            };
            let subject = Subject::of("/skep.v1.Control/UpdateService", &request.encode_to_vec());
            assert_eq!(subject.is_preview, only_try);
        }
    }
}
