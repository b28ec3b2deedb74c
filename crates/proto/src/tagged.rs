//! Tagged fields, which let a stored type gain a field without a new format version.
//!
//! The encoding is the type's fixed fields in postcard, followed by a list of
//! `(name, is_required, bytes)`. The list omits fields that have their default value. A reader
//! skips an unknown field, unless the field is required. In that case decoding fails with an error
//! that names the field.

use std::cell::Cell;
use std::convert::Infallible;

use serde::{Deserialize, Serialize, Serializer};

use crate::limits::NAME_BYTES_MAX;
use crate::wire::bounded_decoder;

/// Implements `Serialize` and `Deserialize` for a struct. Each of its fields must be listed as
/// `fixed`, `required` or `ignorable`. The tests below have examples.
///
/// `fixed` fields must not change once they have been stored. A new field is `required` if a reader
/// that dropped it would give a wrong result, and otherwise `ignorable`. The Rust field name is
/// also the encoded name, so a stored field cannot simply be renamed. `field as "name"` gives a
/// required field another encoded name.
///
/// # Options
/// `retired` lists names that stored values may contain, but that have no meaning. The reader skips
/// them even if they are marked as required.
///
/// `field + [a, b] via module` encodes the three fields `field`, `a` and `b` as one fixed field.
/// `module::join` combines them for encoding, and `module::split` returns a struct with the
/// separate fields.
///
/// In JSON, the struct is an ordinary object. `field as "name"` sets the JSON key of a fixed field.
#[macro_export]
macro_rules! tagged_fields {
    ($name:ident {
        fixed: [$($fixed:ident $(as $fixed_name:literal)? $(+ [$($joined:ident),*] via $codec:ident)?),* $(,)?],
        required: [$($required:ident $(as $required_name:literal)?),* $(,)?],
        ignorable: [$($ignorable:ident),* $(,)?]
        $(, retired: [$($retired:ident),*])? $(,)?
    }) => {
        #[allow(unused_imports, unused_mut, clippy::match_single_binding, reason = "some types have no tagged field yet")]
        const _: () = {
            use serde::de::{Error as _, SeqAccess, Visitor};
            use serde::ser::{SerializeMap, SerializeTuple};
            use $crate::tagged::{FieldRef, Fields, is_default};

            // The number of encoded elements: each fixed field, plus the list of tagged fields.
            const LENGTH: usize = [$(stringify!($fixed),)* "tagged"].len();

            impl serde::Serialize for $name {
                fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                    let $name { $($fixed, $($($joined,)*)?)* $($required,)* $($ignorable,)* } = self;
                    $($(let $fixed = &$codec::join($fixed, $($joined),*);)?)*
                    if serializer.is_human_readable() {
                        let mut map = serializer.serialize_map(None)?;
                        // `[..][0]` picks the name after `as` if given, else the field name.
                        $(map.serialize_entry([$($fixed_name,)? stringify!($fixed)][0], $fixed)?;)*
                        $(if !is_default($required) {
                            map.serialize_entry([$($required_name,)? stringify!($required)][0], $required)?;
                        })*
                        $(if !is_default($ignorable) {
                            map.serialize_entry(stringify!($ignorable), $ignorable)?;
                        })*
                        return map.end();
                    }
                    let fields = Fields::default()
                        $(.with([$($required_name,)? stringify!($required)][0], true, $required))*
                        $(.with(stringify!($ignorable), false, $ignorable))*;
                    let mut tuple = serializer.serialize_tuple(LENGTH)?;
                    $(tuple.serialize_element($fixed)?;)*
                    tuple.serialize_element(&fields)?;
                    tuple.end()
                }
            }

            struct Reader;

            impl<'de> Visitor<'de> for Reader {
                type Value = $name;

                fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                    f.write_str(stringify!($name))
                }

                #[inline]
                fn visit_seq<A: SeqAccess<'de>>(self, mut parts: A) -> Result<$name, A::Error> {
                    let truncated = || A::Error::invalid_length(0, &self);
                    $(
                        let $fixed = parts.next_element()?.ok_or_else(truncated)?;
                        $(
                            let split = $codec::split($fixed);
                            let $fixed = split.$fixed;
                            $(let $joined = split.$joined;)*
                        )?
                    )*
                    let mut value = $name {
                        $($fixed, $($($joined,)*)?)*
                        $($required: Default::default(),)*
                        $($ignorable: Default::default(),)*
                    };
                    let fields: Vec<FieldRef<'de>> = parts.next_element()?.ok_or_else(truncated)?;
                    for field in fields {
                        match field.name {
                            $(name if name == [$($required_name,)? stringify!($required)][0] => value.$required = field.read::<_, A::Error>()?,)*
                            $(stringify!($ignorable) => value.$ignorable = field.read::<_, A::Error>()?,)*
                            $($(stringify!($retired) => {})*)?
                            _ => field.skip::<A::Error>()?,
                        }
                    }
                    Ok(value)
                }
            }

            impl<'de> serde::Deserialize<'de> for $name {
                #[inline]
                fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                    deserializer.deserialize_tuple(LENGTH, Reader)
                }
            }
        };
    };
}

/// The reason why decoding failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DecodeError {
    Malformed,
    /// The value has a required field of this name, which this release does not know.
    UnknownField(String),
}

/// Decodes a value from the start of untrusted bytes. Returns the value and the remaining bytes.
///
/// # Errors
/// See [`DecodeError`].
pub fn take<'de, T: Deserialize<'de>>(bytes: &'de [u8]) -> Result<(T, &'de [u8]), DecodeError> {
    match bounded_decoder::take(bytes) {
        Ok((value, remaining)) => Ok((value, &bytes[bytes.len() - remaining..])),
        Err(_) => {
            Err(UNKNOWN_FIELD.take().map_or(DecodeError::Malformed, DecodeError::UnknownField))
        }
    }
}

/// Decodes a value that must use all of `bytes`.
///
/// # Errors
/// See [`DecodeError`].
pub fn read<'de, T: Deserialize<'de>>(bytes: &'de [u8]) -> Result<T, DecodeError> {
    match take(bytes)? {
        (value, []) => Ok(value),
        (_, _) => Err(DecodeError::Malformed),
    }
}

/// Appends a value to `bytes`.
///
/// # Panics
/// Panics if the value cannot be serialized, which never happens for plain data.
pub fn append<T: Serialize + ?Sized>(value: &T, bytes: &mut Vec<u8>) {
    postcard::serialize_with_flavor(value, Appender(bytes)).expect("plain data always serializes");
}

/// A postcard output that appends to a vector. Avoids `postcard::to_extend`, which creates an
/// iterator for each byte.
struct Appender<'a>(&'a mut Vec<u8>);

impl postcard::ser_flavors::Flavor for Appender<'_> {
    type Output = ();
    type PushError = Infallible;
    type FinalizeError = Infallible;

    #[inline]
    fn try_push(&mut self, byte: u8) -> Result<(), Infallible> {
        self.0.push(byte);
        Ok(())
    }

    #[inline]
    fn try_extend(&mut self, bytes: &[u8]) -> Result<(), Infallible> {
        // Most numbers encode to one byte. Push those directly, because a `memcpy` call would
        // dominate the cost.
        match bytes {
            [byte] => self.0.push(*byte),
            _ => self.0.extend_from_slice(bytes),
        }
        Ok(())
    }

    fn finalize(self) -> Result<(), Infallible> {
        Ok(())
    }
}

/// Collects a value's tagged fields during encoding, each as `(name, is_required, bytes)`.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct Fields(Vec<(&'static str, bool, Vec<u8>)>);

impl Fields {
    #[must_use]
    #[inline]
    pub fn with<T: Default + PartialEq + Serialize>(
        mut self,
        name: &'static str,
        is_required: bool,
        value: &T,
    ) -> Fields {
        if !is_default(value) {
            let mut bytes = Vec::new();
            append(value, &mut bytes);
            self.0.push((name, is_required, bytes));
        }
        self
    }
}

impl Serialize for Fields {
    #[inline]
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(serializer)
    }
}

/// One tagged field, borrowed from the bytes being decoded.
#[doc(hidden)]
#[derive(Debug, Deserialize)]
pub struct FieldRef<'a> {
    pub name: &'a str,
    is_required: bool,
    bytes: &'a [u8],
}

impl<'de> FieldRef<'de> {
    pub fn read<T: Deserialize<'de>, E: serde::de::Error>(&self) -> Result<T, E> {
        match bounded_decoder::take(self.bytes) {
            Ok((value, 0)) => Ok(value),
            Ok(_) | Err(_) => Err(E::custom("a malformed field")),
        }
    }

    pub fn skip<E: serde::de::Error>(&self) -> Result<(), E> {
        if !self.is_required {
            return Ok(());
        }
        let name = self.name.escape_debug().take(NAME_BYTES_MAX);
        UNKNOWN_FIELD.set(Some(name.collect()));
        Err(E::custom("an unknown field"))
    }
}

/// Returns whether `value` need not be stored.
#[inline]
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

thread_local! {
    /// The unknown required field that made decoding fail. Kept here because postcard's errors
    /// carry no text.
    static UNKNOWN_FIELD: Cell<Option<String>> = const { Cell::new(None) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Default, PartialEq)]
    struct CurrentVersion {
        number: u32,
    }
    tagged_fields!(CurrentVersion { fixed: [number], required: [], ignorable: [] });

    #[derive(Debug, Default, PartialEq)]
    struct FutureVersion {
        number: u32,
        nodes: Option<u32>,
        comment: String,
    }
    tagged_fields!(FutureVersion { fixed: [number], required: [nodes], ignorable: [comment] });

    fn bytes_of(value: &impl Serialize) -> Vec<u8> {
        let mut bytes = Vec::new();
        append(value, &mut bytes);
        bytes
    }

    #[test]
    fn a_reader_skips_an_ignorable_field_and_names_a_required_one() {
        let mut extended = FutureVersion { number: 7, nodes: None, comment: "new".to_owned() };
        assert_eq!(read(&bytes_of(&[&extended])), Ok([CurrentVersion { number: 7 }]));
        extended.nodes = Some(2);
        let bytes = bytes_of(&extended);
        assert_eq!(
            read::<CurrentVersion>(&bytes),
            Err(DecodeError::UnknownField("nodes".to_owned()))
        );
        assert_eq!(read::<CurrentVersion>(&bytes[..3]), Err(DecodeError::Malformed));
        assert_eq!(read(&bytes), Ok(extended));
    }

    #[test]
    fn a_field_that_the_writer_lacks_has_its_default() {
        let extended = FutureVersion { number: 7, ..FutureVersion::default() };
        // `number` is 7, and the list of tagged fields has length 0.
        assert_eq!(bytes_of(&extended), [7, 0]);
        assert_eq!(read(&bytes_of(&CurrentVersion { number: 7 })), Ok(extended));
    }
}
