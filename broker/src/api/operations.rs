//! The bit sets of all operations that apply to each resource type, for `authorized_operations` fields
//! (KIP-430). Handlers return these full sets, and authorization then clears the operations that the client
//! isn't allowed.

use loggos_protocol::acl::ResourceType;

pub(super) const GROUP: i32 = bits(ResourceType::Group);
pub(super) const TOPIC: i32 = bits(ResourceType::Topic);
pub(super) const CLUSTER: i32 = bits(ResourceType::Cluster);

const fn bits(resource_type: ResourceType) -> i32 {
    let mut bits = 0;
    let mut operations = resource_type.operations();
    while let [first, rest @ ..] = operations {
        bits |= 1 << first.code();
        operations = rest;
    }
    bits
}

/// The value of an `authorized_operations` field: `operations`, or Kafka's marker for "not requested".
pub(super) const fn if_requested(is_requested: bool, operations: i32) -> i32 {
    if is_requested { operations } else { i32::MIN }
}
