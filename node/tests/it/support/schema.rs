//! Generates random messages from the `.proto` files, so that new RPCs are tested automatically.

use prost::Message;
use prost::encoding::{bytes, uint64};
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{FieldDescriptorProto, FileDescriptorSet};
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

const NUMBERS: [u64; 12] = [0, 0, 1, 1, 2, 3, 65_536, 1 << 31, (1 << 32) - 1, 1 << 63, u64::MAX - 1, u64::MAX];
const TEXTS: [&str; 10] = ["", "A", "B", "-", "/", "../..", "\0", "\u{1b}[2J\n", "null", "{\"a\":"];

pub(crate) struct Schema(FileDescriptorSet);

impl Schema {
    pub(crate) fn read() -> Self {
        Schema(FileDescriptorSet::decode(rekindle_proto::v1::DESCRIPTORS).expect("descriptors"))
    }

    /// Each RPC as `Service/Method`, with its request type.
    pub(crate) fn calls(&self) -> Vec<(String, String)> {
        let services = self.0.file.iter().flat_map(|file| &file.service);
        let methods = services.flat_map(|service| service.method.iter().map(move |method| (service, method)));
        methods
            .map(|(service, method)| (format!("{}/{}", service.name(), method.name()), method.input_type().to_owned()))
            .collect()
    }

    pub(crate) fn has_field(&self, message: &str, name: &str) -> bool {
        self.fields(message).iter().any(|field| field.name() == name)
    }

    fn fields(&self, message: &str) -> &[FieldDescriptorProto] {
        let top = self.0.file.iter().flat_map(|file| &file.message_type);
        let mut all = top.flat_map(|known| known.nested_type.iter().chain([known]));
        &all.find(|known| message.rsplit('.').next() == Some(known.name())).expect("a known type").field
    }

    /// Encodes a random message. Fields listed in `words` usually get the value given there.
    pub(crate) fn message(&self, message: &str, words: &[(&str, &str)], random: &mut SmallRng) -> Vec<u8> {
        let mut encoded = Vec::new();
        for field in self.fields(message) {
            let tag = field.number().unsigned_abs();
            let word = words.iter().find(|(name, _)| *name == field.name());
            if field.name() == "request_id" {
                bytes::encode(tag, &random.random::<[u8; 16]>().to_vec(), &mut encoded);
            } else if let Some((_, word)) = word.filter(|_| field.r#type() == Type::String && random.random_bool(0.7)) {
                bytes::encode(tag, &word.as_bytes().to_vec(), &mut encoded);
            } else if random.random_bool(0.4) {
                for _ in 0..if field.label() == Label::Repeated { random.random_range(0..3) } else { 1 } {
                    self.value(field, words, random, &mut encoded);
                }
            }
        }
        encoded
    }

    fn value(
        &self,
        field: &FieldDescriptorProto,
        words: &[(&str, &str)],
        random: &mut SmallRng,
        encoded: &mut Vec<u8>,
    ) {
        let tag = field.number().unsigned_abs();
        let value = match field.r#type() {
            Type::Message => self.message(field.type_name(), words, random),
            Type::String | Type::Bytes if random.random_bool(0.1) => "ü€".repeat(random.random_range(0..20_000)).into(),
            Type::String | Type::Bytes => (*TEXTS.choose(random).expect("some")).into(),
            _ => return uint64::encode(tag, NUMBERS.choose(random).expect("some"), encoded),
        };
        bytes::encode(tag, &value, encoded);
    }
}
