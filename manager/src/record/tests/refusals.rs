//! Unknown and damaged records are errors.

use super::*;

#[test]
fn a_change_of_a_later_release_is_not_skipped() {
    let record = wire::Record {
        version: crate::record::VERSION,
        content: Some(wire::record::Content::Entry(wire::Entry {
            answer: Some(wire::Answer {
                answer: Some(wire::answer::Answer::Done(wire::Done {})),
            }),
            changes: vec![wire::Change { change: None }],
            ..wire::Entry::default()
        })),
    };
    let error = decode_entry(&record.encode_to_vec()).unwrap_err();
    assert!(error.to_string().contains("changes[0].change"), "{error}");
    assert!(error.to_string().contains("upgrade"), "{error}");
}

#[test]
fn another_version_or_kind_or_damage_is_refused() {
    let later = wire::Record {
        version: 3,
        content: None,
    };
    let read = decode_entry(&later.encode_to_vec());
    assert_eq!(read, Err(RecordError::Version(3)));
    let object = encode_object(&Object::Revision(NETWORK, 1));
    assert!(matches!(
        decode_entry(&object),
        Err(RecordError::Kind { .. })
    ));
    let cut = &object[..object.len() - 1];
    assert!(matches!(decode_object(cut), Err(RecordError::Malformed(_))));
    assert_eq!(decode_object(&[]), Err(RecordError::Version(0)));
}
