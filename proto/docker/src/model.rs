//! The objects of the Docker Engine API as Rust types, for requests, responses and `import swarm`. Pure.
//!
//! Each field is declared once, with its key. `None` is written as null, or left out if the field is marked `omit`.
//! Reading follows dockerd, which serde's derive cannot: keys match in any case, and null is the same as absent. What
//! does not fit a model is returned as [`Unread`], so that each caller can refuse it, warn of it or note it.

mod container;
mod objects;
mod service;
mod standalone;
mod unread;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::DockerFields;
pub use container::*;
pub use objects::*;
pub use service::*;
pub use standalone::*;
use unread::Problem;
pub use unread::{Unread, UnreadField};

/// Labels, options and other maps of strings.
pub type Table = BTreeMap<String, String>;

/// An object whose presence is all that counts, such as `{"Global": {}}`.
pub type Empty = BTreeMap<String, Value>;

/// A field that responses have with its zero value, and that a request may not set.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Unsupported<T>(T);

/// A command. In a request, a string stands for a list of one word.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Words(pub Vec<String>);

/// Converts a model to JSON.
pub fn to_json(model: &impl Serialize) -> Value {
    // It fails only for maps whose keys are not strings.
    serde_json::to_value(model).unwrap_or_default()
}

/// Returns a value unless it is zero or empty, which in Docker means "not set".
pub fn given<T: Default + PartialEq>(value: T) -> Option<T> {
    (value != T::default()).then_some(value)
}

/// An object that can be read.
pub trait Model: Default {
    /// Removes the model's fields from `fields`.
    fn take(fields: &mut DockerFields, unread: &mut Unread) -> Self;

    /// Reads an object. A field that is invalid has its default.
    fn read(fields: DockerFields) -> (Self, Unread) {
        let mut unread = Unread::default();
        (whole(fields, &mut unread), unread)
    }

    /// Reads the body of a request that has no warnings.
    ///
    /// # Errors
    /// Names a field that is invalid or not supported.
    fn read_strictly(fields: DockerFields) -> anyhow::Result<Self> {
        let (model, unread) = Self::read(fields);
        unread.refuse().map(|()| model)
    }
}

fn whole<T: Model>(mut fields: DockerFields, unread: &mut Unread) -> T {
    let model = T::take(&mut fields, unread);
    unread.add_rest(fields);
    model
}

/// A group of fields that a response may lack.
impl<T: Model> Model for Option<T> {
    fn take(fields: &mut DockerFields, unread: &mut Unread) -> Self {
        Some(T::take(fields, unread))
    }
}

/// The type of a model's field.
trait Field: Default {
    /// Reads the value at `pointer`.
    fn from_json(value: &Value, pointer: &str, unread: &mut Unread) -> Result<Self, Problem>;

    fn take_field(fields: &mut DockerFields, key: &str, unread: &mut Unread) -> Self {
        let Some(value) = fields.remove(key) else {
            return Self::default();
        };
        Self::from_json(&value, &fields.pointer_to(key), unread).unwrap_or_else(|problem| {
            unread.add(&fields.pointer, key, value, problem);
            Self::default()
        })
    }
}

macro_rules! scalars {
    ($($plain:ty),*; $($integer:ty),*) => {
        $(impl Field for $plain {
            fn from_json(value: &Value, _: &str, _: &mut Unread) -> Result<Self, Problem> {
                Self::deserialize(value).or(Err(Problem::WrongType))
            }
        })*
        $(impl Field for $integer {
            fn from_json(value: &Value, _: &str, _: &mut Unread) -> Result<Self, Problem> {
                Self::try_from(value.as_i64().ok_or(Problem::WrongType)?).or(Err(Problem::OutOfRange))
            }
        })*
    };
}

scalars!(bool, String, i64, f64, Value; u16, u32, u64, i32);

impl<T: Field> Field for Option<T> {
    fn from_json(value: &Value, pointer: &str, unread: &mut Unread) -> Result<Self, Problem> {
        let read = (!value.is_null()).then(|| T::from_json(value, pointer, unread));
        read.transpose()
    }
}

impl<T: Field> Field for Vec<T> {
    fn from_json(value: &Value, pointer: &str, unread: &mut Unread) -> Result<Self, Problem> {
        let items = value.as_array().ok_or(Problem::WrongType)?.iter();
        let read = |(at, item)| T::from_json(item, &format!("{pointer}/{at}"), unread);
        items.enumerate().map(read).collect()
    }
}

/// The keys are data, such as `80/tcp`, so they are not a part of pointers.
impl<T: Field> Field for BTreeMap<String, T> {
    fn from_json(value: &Value, pointer: &str, unread: &mut Unread) -> Result<Self, Problem> {
        let entries = value.as_object().ok_or(Problem::WrongType)?.iter();
        let read = |(key, it): (&String, _)| Ok((key.clone(), T::from_json(it, pointer, unread)?));
        entries.map(read).collect()
    }
}

impl Field for Words {
    fn from_json(value: &Value, pointer: &str, unread: &mut Unread) -> Result<Self, Problem> {
        match value {
            Value::String(word) => Ok(Self(vec![word.clone()])),
            list => Vec::from_json(list, pointer, unread).map(Self),
        }
    }
}

impl<T: Default> Field for Unsupported<T> {
    fn from_json(value: &Value, _: &str, _: &mut Unread) -> Result<Self, Problem> {
        let is_unset = !crate::fields::is_set(value);
        is_unset.then(Self::default).ok_or(Problem::Unsupported)
    }
}

/// Declares objects that are only written. `..name: Type` includes the fields of another object.
#[macro_export]
macro_rules! responses {
    ($($(#[$doc:meta])* struct $name:ident {
        $($(#[$note:meta])* $field:ident: $type:ty = $key:literal $($omit:ident)?,)*
        $(..$group:ident: $group_type:ty,)*
    })*) => {$(
        $(#[$doc])*
        #[derive(Clone, Debug, Default, ::serde::Serialize)]
        pub struct $name {
            $(
                $(#[$note])*
                #[doc = concat!("`", $key, "`")]
                #[serde(rename = $key)]
                $(#[doc = stringify!($omit)] #[serde(skip_serializing_if = "Option::is_none")])?
                pub $field: $type,
            )*
            $(
                /// More fields of the same object.
                #[serde(flatten)]
                pub $group: $group_type,
            )*
        }
    )*};
}

/// Declares objects that are also read. The keys after `ignores` are accepted with any value. Those after `refuses` and
/// `warns` are the other fields that Docker has; a field is refused if ignoring it would give a container more access or
/// another meaning, or if its request has no warnings.
macro_rules! models {
    ($($(#[$doc:meta])* struct $name:ident $(ignores $ignored:tt)? $(refuses $refused:tt)? $(warns $warned:tt)? {
        $($(#[$note:meta])* $field:ident: $type:ty = $key:literal $($omit:ident)?,)*
        $(..$group:ident: $group_type:ty,)*
    })*) => {$(
        crate::responses! {
            $(#[$doc])* struct $name {
                $($(#[$note])* $field: $type = $key $($omit)?,)*
                $(..$group: $group_type,)*
            }
        }

        impl super::Model for $name {
            fn take(fields: &mut crate::DockerFields, unread: &mut super::Unread) -> Self {
                $(fields.forget(&$ignored);)?
                $(unread.take(fields, &$refused, super::Problem::Unsupported);)?
                $(unread.take(fields, &$warned, super::Problem::Ignorable);)?
                Self {
                    $($field: super::Field::take_field(fields, $key, unread),)*
                    $($group: super::Model::take(fields, unread),)*
                }
            }
        }

        impl super::Field for $name {
            fn from_json(value: &serde_json::Value, at: &str, unread: &mut super::Unread) -> Result<Self, super::Problem> {
                let fields = crate::DockerFields::at(at, value).ok_or(super::Problem::WrongType)?;
                Ok(super::whole(fields, unread))
            }
        }
    )*};
}
use models;
