//! Avro, Protobuf and JSON Schema: parsing, compatibility, decoding and encoding.
