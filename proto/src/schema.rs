//! Indexes the protobuf descriptors of all methods and messages, for code that works on encoded messages, such as the masking of replies.
//! It also counts a request's list and map items, so that one with too many is refused before it is decoded.

use std::collections::HashMap;
use std::sync::LazyLock;

use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FileDescriptorSet};

pub static SCHEMA: LazyLock<Schema> = LazyLock::new(Schema::read);

#[derive(Debug, Default)]
pub struct Schema {
    /// The name of each method's request type, by the method's path.
    requests: HashMap<String, String>,
    /// The name of each method's reply type, by the method's path.
    pub replies: HashMap<String, String>,
    pub messages: HashMap<String, DescriptorProto>,
}

impl Schema {
    fn read() -> Self {
        let mut schema = Schema::default();
        for file in FileDescriptorSet::decode(crate::v1::DESCRIPTORS).unwrap_or_default().file {
            for service in &file.service {
                for method in &service.method {
                    let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                    schema.requests.insert(path.clone(), method.input_type().to_owned());
                    schema.replies.insert(path, method.output_type().to_owned());
                }
            }
            schema.add(&format!(".{}", file.package()), &file.message_type);
        }
        schema
    }

    fn add(&mut self, scope: &str, messages: &[DescriptorProto]) {
        for message in messages {
            let name = format!("{scope}.{}", message.name());
            self.add(&name, &message.nested_type);
            self.messages.insert(name, message.clone());
        }
    }

    /// Whether the lists and maps of a request to this method have more than `limit` items in all. It allocates nothing.
    pub(crate) fn has_more_items(&self, path: &str, request: &[u8], limit: usize) -> bool {
        let mut allowance = limit + 1;
        // The decoder reports a malformed request, and stops at the same field.
        let _ = self.requests.get(path).and_then(|name| self.count_items(name, request, &mut allowance));
        allowance == 0
    }

    /// Subtracts the message's items from the allowance. Returns `None` once that is used up, or if the message is malformed.
    fn count_items(&self, name: &str, mut data: &[u8], allowance: &mut usize) -> Option<()> {
        let fields = &self.messages.get(name)?.field;
        while !data.is_empty() {
            let (number, wire_type) = decode_key(&mut data).ok()?;
            let value = if wire_type == WireType::LengthDelimited {
                let length = usize::try_from(decode_varint(&mut data).ok()?).ok()?;
                data.split_off(..length)?
            } else {
                skip_field(wire_type, number, &mut data, DecodeContext::default()).ok()?;
                &[]
            };
            let Some(field) = fields.iter().find(|field| field.number().cast_unsigned() == number) else { continue };
            if field.label() == Label::Repeated {
                // Packed numbers take at least a byte each.
                let is_packed = !matches!(field.r#type(), Type::Message | Type::String | Type::Bytes);
                *allowance = allowance.saturating_sub(if is_packed { value.len().max(1) } else { 1 });
            }
            if *allowance == 0 {
                return None;
            }
            if field.r#type() == Type::Message {
                self.count_items(field.type_name(), value, allowance)?;
            }
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1;

    #[test]
    fn the_items_of_maps_and_nested_lists_are_counted_but_not_the_bytes_of_a_payload() {
        let exceeds = |method: &str, request: Vec<u8>| {
            let path = format!("/rekindle.v1.{method}");
            [9, 10].map(|limit| SCHEMA.has_more_items(&path, &request, limit))
        };
        let labels = (0..10).map(|number| (number.to_string(), String::new())).collect();
        let labelled = v1::AppStartRequest { labels, ..Default::default() }.encode_to_vec();
        let input = Some(v1::Payload { content_type: String::new(), data: labelled.clone().into() });
        assert_eq!(exceeds("Applications/Start", labelled), [true, false]);
        let with_input = v1::AppStartRequest { input, ..Default::default() };
        assert_eq!(exceeds("Applications/Start", with_input.encode_to_vec()), [false, false]);

        let worker = Some(v1::WorkerScope { roles: vec![String::new(); 10], ..Default::default() });
        let nested = v1::CreateTokenRequest { worker, ..Default::default() };
        assert_eq!(exceeds("Cluster/CreateToken", nested.encode_to_vec()), [true, false]);
    }

    #[test]
    fn no_message_contains_itself() {
        fn depth(name: &str, above: usize) -> usize {
            assert!(above < 16, "{name} is recursive, so a request could overflow the stack");
            let nested = SCHEMA.messages[name].field.iter().filter(|field| field.r#type() == Type::Message);
            nested.map(|field| depth(field.type_name(), above + 1)).max().unwrap_or(above)
        }
        assert!(SCHEMA.requests.values().map(|name| depth(name, 0)).max() > Some(1));
    }
}
