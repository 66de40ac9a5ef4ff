// A Valgrind tool for x86-64 that counts the cache lines that shards in lock-step would pass between their cores.
//
// Each shard has a cache without a size limit. A transfer is a read of a line that another shard has written since, or a
// write to a line that another shard holds. A line is *shared* once it has had an atomic access, which includes mutexes,
// queues and reference counts. The other lines carry requests and replies. cache_lines.sh builds and runs the tool.

#include "pub_tool_basics.h"

#include "libvex_guest_amd64.h"
#include "pub_tool_debuginfo.h"
#include "pub_tool_hashtable.h"
#include "pub_tool_libcbase.h"
#include "pub_tool_libcprint.h"
#include "pub_tool_machine.h"
#include "pub_tool_mallocfree.h"
#include "pub_tool_options.h"
#include "pub_tool_threadstate.h"
#include "pub_tool_tooliface.h"

enum { LINE_BITS = 6, WRITE = 1, ATOMIC = 2 };

typedef struct {
    VgHashNode node;
    ULong holders;
    Bool is_written, is_shared;
} Line;

typedef struct {
    VgHashNode node;
    ULong transfers;
} Place;

static VgHashTable *lines, *places;
// The bit of the running shard, or 0.
static ULong shard;
static ULong shared_transfers, other_transfers;
// All shards use one stack, where real ones have their own.
static Addr stack_end, stack_bytes;

static void *entry_of(VgHashTable *table, UWord key, SizeT bytes) {
    VgHashNode *node = VG_(HT_lookup)(table, key);
    if (!node) {
        node = VG_(calloc)("entry", 1, bytes);
        node->key = key;
        VG_(HT_add_node)(table, node);
    }
    return node;
}

static void on_switch(Long to) {
    shard = to < 0 ? 0 : 1ULL << to % 64;
    stack_end = VG_(thread_get_stack_max)(VG_(get_running_tid)());
    stack_bytes = VG_(thread_get_stack_size)(VG_(get_running_tid)());
}

static void on_access(Addr address, UWord kind, Addr code) {
    if (!shard || stack_end - address < stack_bytes) return;
    Line *line = entry_of(lines, address >> LINE_BITS, sizeof(Line));
    Bool moves = kind & WRITE ? (line->holders & ~shard) != 0 : line->is_written && !(line->holders & shard);
    line->holders = kind & WRITE ? shard : line->holders | shard;
    line->is_written |= (kind & WRITE) != 0;
    line->is_shared |= (kind & ATOMIC) != 0;
    if (moves && line->is_shared) {
        shared_transfers++;
        ((Place *)entry_of(places, code, sizeof(Place)))->transfers++;
    } else if (moves) {
        other_transfers++;
    }
}

static void add_call(IRSB *block, void *function, IRExpr **arguments) {
    addStmtToIRSB(block, IRStmt_Dirty(unsafeIRDirty_0_N(0, "count", function, arguments)));
}

static void add_access(IRSB *block, IRExpr *address, UWord kind, Addr code) {
    add_call(block, on_access, mkIRExprVec_3(address, mkIRExpr_HWord(kind), mkIRExpr_HWord(code)));
}

// Real shards have their own heaps, whose bookkeeping they do not share.
static Bool is_in_allocator(DiEpoch now, Addr code) {
    const HChar *name;
    if (!VG_(get_fnname)(now, code, &name)) return False;
    return !VG_(strncmp)(name + (name[0] == '_'), "mi_", 3) || VG_(strstr)(name, "base::slab::");
}

static IRSB *instrument(VgCallbackClosure *closure, IRSB *in, const VexGuestLayout *layout,
                        const VexGuestExtents *extents, const VexArchInfo *arch, IRType guest, IRType host) {
    IRSB *out = deepCopyIRSBExceptStmts(in);
    DiEpoch now = VG_(current_DiEpoch)();
    Addr code = 0;
    Bool is_ignored = False;
    UWord kind = 0;
    for (Int at = 0; at < in->stmts_used; at++) {
        IRStmt *step = in->stmts[at];
        const HChar *name;
        if (step->tag == Ist_IMark) {
            code = step->Ist.IMark.addr;
            is_ignored = is_in_allocator(now, code);
            kind = VG_(get_filename)(now, code, &name) && VG_(strstr)(name, "atomic.rs") ? ATOMIC : 0;
            if (VG_(get_fnname_if_entry)(now, code, &name) && VG_(strstr)(name, "lock_step_switch_to")) {
                IRTemp to = newIRTemp(out->tyenv, Ity_I64);
                addStmtToIRSB(out, IRStmt_WrTmp(to, IRExpr_Get(offsetof(VexGuestAMD64State, guest_RDI), Ity_I64)));
                add_call(out, on_switch, mkIRExprVec_1(IRExpr_RdTmp(to)));
            }
        } else if (is_ignored) {
            // Only the statement itself is kept.
        } else if (step->tag == Ist_WrTmp && step->Ist.WrTmp.data->tag == Iex_Load) {
            // A locked instruction is a load and a compare-and-swap here, but fetches its line only once.
            Bool is_locked = False;
            for (Int next = at; next < in->stmts_used && in->stmts[next]->tag != Ist_IMark; next++) {
                is_locked |= in->stmts[next]->tag == Ist_CAS;
            }
            if (!is_locked) add_access(out, step->Ist.WrTmp.data->Iex.Load.addr, kind, code);
        } else if (step->tag == Ist_Store) {
            add_access(out, step->Ist.Store.addr, kind | WRITE, code);
        } else if (step->tag == Ist_CAS) {
            add_access(out, step->Ist.CAS.details->addr, ATOMIC | WRITE, code);
        }
        addStmtToIRSB(out, step);
    }
    return out;
}

static void start(void) {
    // The argument of a call is in its register only at the start of a block.
    VG_(clo_vex_control).guest_chase = False;
    lines = VG_(HT_construct)("lines");
    places = VG_(HT_construct)("places");
}

static void report(Int status) {
    VG_(HT_ResetIter)(places);
    for (Place *place; (place = VG_(HT_Next)(places));) {
        if (place->transfers * 200 > shared_transfers) {
            VG_(printf)("%llu at %s\n", place->transfers, VG_(describe_IP)(VG_(current_DiEpoch)(), place->node.key, NULL));
        }
    }
    VG_(printf)("%llu transfers of shared lines, %llu of others\n", shared_transfers, other_transfers);
}

static void describe(void) {
    VG_(details_name)("cache-lines");
    VG_(details_description)("counts transfers of cache lines between shards");
    VG_(details_copyright_author)("The Basalt developers");
    VG_(details_bug_reports_to)("the Basalt developers");
    VG_(basic_tool_funcs)(start, instrument, report);
}

VG_DETERMINE_INTERFACE_VERSION(describe)
