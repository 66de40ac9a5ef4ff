//! ACL CAT and ACL GENPASS, which know nothing about users.

use super::limits::MAX_GENERATED_BITS;
use crate::base::random::random_hex_digits;
use crate::commands::lookup::Commands;
use crate::commands::options::int;
use crate::commands::{Acl, Error, Outcome, clipped};
use crate::resp::{Args, Writer};

const DEFAULT_GENERATED_BITS: i64 = 256;

pub(crate) fn execute(commands: &Commands, subcommand: &str, args: &Args<'_>, out: &mut Writer<'_>) -> Outcome {
    match (subcommand, args.len()) {
        ("cat", 2) => write_list(out, Acl::ALL.names()),
        ("cat", 3) => {
            let unknown = || Error::concat(&[b"ERR Unknown category '", clipped(args.get(2)), b"'"]);
            let category = Acl::by_name(args.get(2)).ok_or_else(unknown)?;
            write_list(out, commands.in_category(category).map(|id| commands.full_name(id)));
        }
        ("genpass", 2 | 3) => out.bulk_str(&generate_password(args.opt(2))?),
        _ => return Err(Error::subcommand_syntax(args)),
    }
    Ok(())
}

fn generate_password(bits: Option<&[u8]>) -> Result<String, Error> {
    match bits.map_or(Ok(DEFAULT_GENERATED_BITS), int)? {
        bits @ 1..=MAX_GENERATED_BITS => Ok(random_hex_digits((bits as usize).div_ceil(4))),
        _ => Err(Error::with(format!(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to {MAX_GENERATED_BITS}"
        ))),
    }
}

pub(crate) fn write_list(out: &mut Writer<'_>, items: impl Iterator<Item = impl AsRef<[u8]>>) {
    let items: Vec<_> = items.collect();
    out.array(items.len());
    items.iter().for_each(|item| out.bulk(item.as_ref()));
}
