//! A schema registry with Confluent's API, stored in the topic `_schemas`.
