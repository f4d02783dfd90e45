//! Deprecated accessors of a marker's transaction version, which is now a field.

use super::messages::write_txn_markers_request::WritableTxnMarker;

/// The transaction version of a marker; 0 if it has none.
#[deprecated(note = "use the field `transaction_version`")]
pub fn transaction_version(marker: &WritableTxnMarker) -> i8 {
    marker.transaction_version
}

/// Sets the transaction version of a marker.
#[deprecated(note = "use the field `transaction_version`")]
pub fn set_transaction_version(marker: &mut WritableTxnMarker, version: i8) {
    marker.transaction_version = version;
}
