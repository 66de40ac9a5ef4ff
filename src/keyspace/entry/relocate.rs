//! Compaction of one entry: moves it and its value out of sparse allocator pages.

use bytes::{Bytes, BytesMut};

use super::encoding::{Encoding, any_cold, any_object, any_packed};
use super::{ADDRESS_MASK, Entry, tag_pointer};
use crate::base::relocation::{DONE, Mover, Relocate, Walk};
use crate::types::Object;

impl Relocate for Entry {
    fn relocate(&mut self, mover: &mut Mover) -> Walk {
        if self.is_lent() {
            return DONE;
        }
        let shape = self.shape();
        // SAFETY: the entry owns the allocation, which has `shape.size` bytes. Its contents can be moved bitwise like
        // any Rust value.
        if let Some(moved) = unsafe { mover.slab_block(self.allocation(), shape.size) } {
            self.tagged = tag_pointer(moved, self.tagged.addr().get() & !ADDRESS_MASK);
        }
        // SAFETY: the encoding specifies the stored type, and `&mut self` makes the access exclusive.
        unsafe {
            let value = self.block().add(shape.value_at);
            match Encoding::of(self.header_word()) {
                Encoding::Compressed => self.relocate_tail(mover),
                Encoding::Shared => relocate_shared(&mut *value.cast::<Bytes>(), mover),
                Encoding::Growing => relocate_growing(&mut *value.cast::<BytesMut>(), mover),
                Encoding::Int | Encoding::Inline | any_cold!() => {}
                any_packed!() => {}
                any_object!() => {
                    let mut object = Box::from_raw(value.cast::<*mut Object>().read_unaligned());
                    let walk = object.relocate(mover);
                    value.cast::<*mut Object>().write_unaligned(Box::into_raw(object));
                    return walk;
                }
            }
        }
        DONE
    }
}

fn relocate_shared(text: &mut Bytes, mover: &mut Mover) {
    if text.is_unique() && mover.should_move(text.as_ptr(), text.len()) {
        *text = Bytes::copy_from_slice(text);
    }
}

fn relocate_growing(text: &mut BytesMut, mover: &mut Mover) {
    if mover.should_move(text.as_ptr(), text.capacity()) {
        let mut copy = BytesMut::with_capacity(text.capacity());
        copy.extend_from_slice(text);
        *text = copy;
    }
}
