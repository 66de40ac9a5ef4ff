//! Parses JSON text with `serde_json`, straight into a document. Its error messages are also those of Redis.

use std::{fmt, io};

use serde_core::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};

use super::{Builder, Built, Document, MAX_DEPTH, Number, Precision, Type};

impl Document {
    /// Parses a value that nests at most `max_depth` arrays and objects. With a `precision`, each array's numbers are
    /// rounded to it, up to the first entry of another type.
    pub(crate) fn parse(text: &str, max_depth: usize, precision: Option<Precision>) -> serde_json::Result<Document> {
        Document::build(serde_json::Deserializer::from_str(text), max_depth, precision)
    }

    /// Parses a value whose text is not in memory whole. It nests at most `max_depth` arrays and objects.
    pub(crate) fn parse_from(text: &mut dyn io::Read, max_depth: usize) -> serde_json::Result<Document> {
        Document::build(serde_json::Deserializer::from_reader(io::BufReader::new(text)), max_depth, None)
    }

    #[inline]
    fn build<'de>(
        mut parser: serde_json::Deserializer<impl serde_json::de::Read<'de>>,
        max_depth: usize,
        precision: Option<Precision>,
    ) -> serde_json::Result<Document> {
        let mut builder = Builder::new(max_depth);
        if max_depth > MAX_DEPTH {
            parser.disable_recursion_limit();
        }
        let root = Value { builder: &mut builder, precision, rounding: &mut Rounding::Off }.deserialize(&mut parser)?;
        parser.end()?;
        builder.finish(root).map_err(Error::custom)
    }
}

/// Builds the next value of the text.
struct Value<'a> {
    builder: &'a mut Builder,
    precision: Option<Precision>,
    rounding: &'a mut Rounding,
}

/// Whether the next entry of an array is rounded if it is a number.
#[derive(Clone, Copy)]
enum Rounding {
    On,
    Off,
    /// The last number did not fit. The array reports that, so that the error has the position that Redis gives.
    OutOfRange(Precision),
}

impl<'a> Value<'a> {
    #[inline]
    fn number(self, mut number: Number) -> Built {
        if let (Some(precision), Rounding::On) = (self.precision, *self.rounding) {
            match Number::float(precision.round(number.as_f64())) {
                Some(rounded) => number = rounded,
                None => *self.rounding = Rounding::OutOfRange(precision),
            }
        }
        self.builder.number(number)
    }

    #[inline]
    fn no_number(self) -> &'a mut Builder {
        *self.rounding = Rounding::Off;
        self.builder
    }
}

impl<'de> DeserializeSeed<'de> for Value<'_> {
    type Value = Built;

    #[inline]
    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<Built, D::Error> {
        parser.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Value<'_> {
    type Value = Built;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    #[inline]
    fn visit_unit<E: Error>(self) -> Result<Built, E> {
        Ok(self.no_number().null())
    }

    #[inline]
    fn visit_bool<E: Error>(self, value: bool) -> Result<Built, E> {
        Ok(self.no_number().bool(value))
    }

    #[inline]
    fn visit_i64<E: Error>(self, number: i64) -> Result<Built, E> {
        Ok(self.number(Number::Int(number)))
    }

    #[inline]
    fn visit_u64<E: Error>(self, number: u64) -> Result<Built, E> {
        Ok(self.number(number.into()))
    }

    #[inline]
    fn visit_f64<E: Error>(self, number: f64) -> Result<Built, E> {
        Ok(self.number(Number::Float(number)))
    }

    #[inline]
    fn visit_str<E: Error>(self, text: &str) -> Result<Built, E> {
        Ok(self.no_number().string(text))
    }

    #[inline]
    fn visit_seq<A: SeqAccess<'de>>(self, mut entries: A) -> Result<Built, A::Error> {
        let (precision, builder, rounding) = (self.precision, self.no_number(), &mut Rounding::On);
        let mut array = builder.open(Type::Array).map_err(Error::custom)?;
        while let Some(value) = entries.next_element_seed(Value { builder, precision, rounding })? {
            if let Rounding::OutOfRange(precision) = rounding {
                return Err(Error::custom(format_args!("value out of range for {}", precision.name())));
            }
            builder.end_entry(&mut array, value);
        }
        Ok(builder.close(array))
    }

    #[inline]
    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Built, A::Error> {
        let (precision, builder, rounding) = (self.precision, self.no_number(), &mut Rounding::Off);
        let mut object = builder.open(Type::Object).map_err(Error::custom)?;
        while entries.next_key_seed(MemberName(builder))?.is_some() {
            let value = entries.next_value_seed(Value { builder, precision, rounding })?;
            builder.end_entry(&mut object, value);
        }
        Ok(builder.close(object))
    }
}

/// Builds the name of the next member.
struct MemberName<'a>(&'a mut Builder);

impl<'de> DeserializeSeed<'de> for MemberName<'_> {
    type Value = ();

    #[inline]
    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<(), D::Error> {
        parser.deserialize_str(self)
    }
}

impl Visitor<'_> for MemberName<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the name of a member")
    }

    #[inline]
    fn visit_str<E: Error>(self, name: &str) -> Result<(), E> {
        self.0.name(name).map_err(E::custom)
    }

    /// The parser lends a name only if its text has no escapes.
    #[inline]
    fn visit_borrowed_str<E: Error>(self, name: &str) -> Result<(), E> {
        self.0.plain_name(name).map_err(E::custom)
    }
}
