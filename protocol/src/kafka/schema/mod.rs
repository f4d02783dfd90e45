//! Messages in versions that `kafka-protocol` lacks, declared field by field as in Kafka's JSON schemas.
//!
//! The generated structs implement that crate's traits and have the same shape as its own, so `messages` can
//! export them in their place.

pub mod describe_share_group_offsets_request;
pub mod describe_share_group_offsets_response;
mod field;
pub mod share_acknowledge_request;
pub mod share_acknowledge_response;
pub mod share_fetch_request;
pub mod share_fetch_response;
pub mod streams_group;
pub mod write_txn_markers_request;
pub mod write_txn_markers_response;

use super::ApiKey::*;
use super::api::{self, STREAMS_GROUP_DESCRIBE, STREAMS_GROUP_HEARTBEAT};

/// Declares the structs of one message. A field's line is
///
/// ```text
/// name / setter: Type = default, versions, tag: N, ignorable: true;
/// ```
///
/// where the default, the tag and `ignorable` are optional. Encoding fails if a field differs from its
/// default in a version that lacks it, unless it is ignorable.
macro_rules! message {
    (
        versions $min:literal..=$max:literal, flexible $flexible:literal..;
        $($(#[$doc:meta])+ struct $name:ident {$(
            $field:ident / $setter:ident: $type:ty $(= $default:expr)?, $versions:expr
            $(, tag: $tag:literal)? $(, ignorable: $ignorable:literal)?;
        )+})+
    ) => {$(
        $(#[$doc])+
        #[non_exhaustive]
        #[derive(Clone, Debug, PartialEq)]
        pub struct $name {
            $(
                #[doc = concat!("In versions `", stringify!($versions), "`.")]
                pub $field: $type,
            )+
            /// The tagged fields that the schema doesn't have.
            pub unknown_tagged_fields: std::collections::BTreeMap<i32, bytes::Bytes>,
        }

        const _: () = {
            use std::collections::BTreeMap;

            use anyhow::Result;
            use bytes::Bytes;
            use kafka_protocol::protocol::buf::{ByteBuf, ByteBufMut};
            use kafka_protocol::protocol::{Decodable, Encodable, Message, VersionRange};

            use $crate::kafka::schema::field::{Field, Format, Output, Size, StructWriter, or_default};

            impl $name {
                $(
                    #[doc = concat!("Sets `", stringify!($field), "`.")]
                    pub fn $setter(self, $field: $type) -> Self {
                        Self { $field, ..self }
                    }
                )+

                /// Sets `unknown_tagged_fields`.
                pub fn with_unknown_tagged_fields(self, unknown_tagged_fields: BTreeMap<i32, Bytes>) -> Self {
                    Self { unknown_tagged_fields, ..self }
                }

                /// Adds one of the `unknown_tagged_fields`.
                pub fn with_unknown_tagged_field(mut self, tag: i32, value: Bytes) -> Self {
                    self.unknown_tagged_fields.insert(tag, value);
                    self
                }
            }

            impl Default for $name {
                fn default() -> Self {
                    Self { $($field: or_default!($($default)?),)+ unknown_tagged_fields: BTreeMap::new() }
                }
            }

            impl Field for $name {
                fn write(&self, out: &mut impl Output, format: Format) -> Result<()> {
                    let default = Self::default();
                    let mut writer = StructWriter { out, format, tagged: self.unknown_tagged_fields.clone() };
                    $(
                        let is_default = self.$field == default.$field;
                        if ($versions).contains(&format.version) {
                            writer.field(&self.$field, or_default!($(Some($tag))?), is_default)?;
                        } else {
                            writer.omit(stringify!($field), is_default, or_default!($($ignorable)?))?;
                        }
                    )+
                    writer.finish()
                }

                fn read(input: &mut impl ByteBuf, format: Format) -> Result<Self> {
                    let mut value = Self::default();
                    $(if format.has(&($versions), or_default!($(Some($tag))?), None) {
                        value.$field = Field::read(input, format)?;
                    })+
                    for _ in 0..format.read_tag_count(input)? {
                        let (tag, size) = Format::read_tag(input)?;
                        $(if format.has(&($versions), or_default!($(Some($tag))?), Some(tag)) {
                            value.$field = Field::read(input, format)?;
                            continue;
                        })+
                        value.unknown_tagged_fields.insert(tag, input.try_get_bytes(size)?);
                    }
                    Ok(value)
                }
            }

            impl Message for $name {
                const VERSIONS: VersionRange = VersionRange { min: $min, max: $max };
                const DEPRECATED_VERSIONS: Option<VersionRange> = None;
            }

            impl Encodable for $name {
                fn encode<B: ByteBufMut>(&self, out: &mut B, version: i16) -> Result<()> {
                    self.write(out, Format::new(version, Self::VERSIONS, $flexible)?)
                }

                fn compute_size(&self, version: i16) -> Result<usize> {
                    let mut size = Size(0);
                    self.write(&mut size, Format::new(version, Self::VERSIONS, $flexible)?).map(|()| size.0)
                }
            }

            impl Decodable for $name {
                fn decode<B: ByteBuf>(input: &mut B, version: i16) -> Result<Self> {
                    Self::read(input, Format::new(version, Self::VERSIONS, $flexible)?)
                }
            }
        };
    )+};
}

/// Pairs each request with its key and its response.
macro_rules! requests {
    ($($key:ident: $request:ty => $response:ty;)+) => {$(
        impl super::KafkaRequest for $request {
            const KEY: i16 = api::number($key);
            type Response = $response;
        }

        impl super::HeaderVersion for $request {
            fn header_version(version: i16) -> i16 {
                api::of($key).expect("the key is in the table").request_header_version(version)
            }
        }

        impl super::HeaderVersion for $response {
            fn header_version(version: i16) -> i16 {
                api::of($key).expect("the key is in the table").response_header_version(version)
            }
        }
    )+};
}

use message;

requests! {
    DescribeShareGroupOffsets: describe_share_group_offsets_request::DescribeShareGroupOffsetsRequest
        => describe_share_group_offsets_response::DescribeShareGroupOffsetsResponse;
    ShareAcknowledge: share_acknowledge_request::ShareAcknowledgeRequest
        => share_acknowledge_response::ShareAcknowledgeResponse;
    ShareFetch: share_fetch_request::ShareFetchRequest
        => share_fetch_response::ShareFetchResponse;
    WriteTxnMarkers: write_txn_markers_request::WriteTxnMarkersRequest
        => write_txn_markers_response::WriteTxnMarkersResponse;
    STREAMS_GROUP_HEARTBEAT: streams_group::StreamsGroupHeartbeatRequest
        => streams_group::StreamsGroupHeartbeatResponse;
    STREAMS_GROUP_DESCRIBE: streams_group::StreamsGroupDescribeRequest
        => streams_group::StreamsGroupDescribeResponse;
}

#[cfg(test)]
mod tests;
