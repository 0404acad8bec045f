//! The wire types of each message's fields, generated from the `.proto` files by `build.rs`.
//!
//! [`crate::wire`] needs them before prost decodes, and prost's types do not expose them.

/// The fields of a message.
#[derive(Debug)]
pub struct Schema {
    /// The fields, by ascending number.
    pub fields: &'static [Field],
}

/// One field of a message.
#[derive(Debug)]
pub struct Field {
    /// The field number in the `.proto` file.
    pub number: u32,
    /// The field's encoding.
    pub kind: Kind,
}

/// How a field is encoded on the wire.
#[derive(Clone, Copy, Debug)]
pub enum Kind {
    /// A varint.
    Number,
    /// Repeated varints, packed or unpacked.
    Numbers,
    /// A `bytes` field.
    Bytes,
    /// A `string` field, which must be valid UTF-8.
    Text,
    /// A nested message with this schema.
    Message(&'static Schema),
}

/// A message type that has a [`Schema`]. `build.rs` implements it for all generated messages.
pub trait Described {
    /// The schema of this message type.
    const SCHEMA: &'static Schema;
}

impl Schema {
    /// Returns the kind of field `number`, or `None` if the message has no such field.
    #[must_use]
    pub fn kind_of(&self, number: u64) -> Option<Kind> {
        let field = self.fields.iter().find(|field| u64::from(field.number) == number);
        field.map(|field| field.kind)
    }
}

include!(concat!(env!("OUT_DIR"), "/schema.rs"));

#[cfg(test)]
mod tests {
    use super::*;

    /// The schema is recursive: a transaction's operations can contain a transaction.
    #[test]
    fn txn_holds_itself() {
        let txn = crate::etcdserverpb::TxnRequest::SCHEMA;
        let Some(Kind::Message(op)) = txn.kind_of(2) else { panic!("{txn:?}") };
        let Some(Kind::Message(nested)) = op.kind_of(4) else { panic!("{op:?}") };
        assert!(std::ptr::eq(txn, nested));
    }

    /// Checks scalar and repeated fields, and a message whose name prost capitalizes differently.
    #[test]
    fn kinds() {
        let watch = crate::etcdserverpb::WatchCreateRequest::SCHEMA;
        assert!(matches!(watch.kind_of(1), Some(Kind::Bytes)));
        assert!(matches!(watch.kind_of(3), Some(Kind::Number)));
        assert!(matches!(watch.kind_of(5), Some(Kind::Numbers)));
        assert!(watch.kind_of(99).is_none());
        let hash = crate::etcdserverpb::HashKvRequest::SCHEMA;
        assert!(matches!(hash.kind_of(1), Some(Kind::Number)));
        let member = crate::etcdserverpb::MemberAddRequest::SCHEMA;
        assert!(matches!(member.kind_of(1), Some(Kind::Text)));
    }
}
