//! The result of GROUP VERIFY, and its reply.

use crate::keyspace::DataDigest;
use crate::resp::Writer;

pub(crate) struct Verification {
    /// The replication offset of the comparison, if any replica has reached it.
    pub offset: Option<u64>,
    /// Each member's address with its digest, or with the reason why it has none. The primary is the first.
    pub members: Vec<(String, Result<DataDigest, &'static str>)>,
}

impl Verification {
    /// Returns the addresses of the members whose data differs from the primary's.
    pub(crate) fn different(&self) -> Vec<&str> {
        let different = self.members.iter().filter(|(_, digest)| self.matches(*digest) == Ok(false));
        different.map(|(address, _)| address.as_str()).collect()
    }

    fn matches(&self, digest: Result<DataDigest, &'static str>) -> Result<bool, &'static str> {
        let reference = self.members.first().and_then(|(_, digest)| digest.ok());
        Ok(digest? == reference.ok_or("the primary could not be checked")?)
    }

    pub(crate) fn write_reply(&self, out: &mut Writer<'_>) {
        let field = |out: &mut Writer<'_>, name: &str, value: &str| [name, value].iter().for_each(|s| out.bulk_str(s));
        let number = |out: &mut Writer<'_>, name: &str, value: Option<u64>| {
            out.bulk_str(name);
            match value {
                Some(value) => out.int(value as i64),
                None => out.null(),
            }
        };
        let result = match self.members.iter().all(|(_, digest)| digest.is_ok()) {
            _ if !self.different().is_empty() => "different",
            true => "equal",
            false => "incomplete",
        };
        out.map(3);
        field(out, "result", result);
        number(out, "offset", self.offset);
        out.bulk_str("members");
        out.array(self.members.len());
        for (address, digest) in &self.members {
            let (verdict, reason) = match self.matches(*digest) {
                Ok(true) => ("equal", ""),
                Ok(false) => ("different", ""),
                Err(reason) => ("unchecked", reason),
            };
            out.map(5);
            field(out, "address", address);
            field(out, "verdict", verdict);
            field(out, "reason", reason);
            number(out, "keys", digest.ok().map(|digest| digest.keys));
            field(out, "digest", &digest.map(|digest| format!("{:016x}", digest.sum)).unwrap_or_default());
        }
    }
}
