// The maps with the pools and their hot values.
//
// The node writes them: see `mod.rs` beside this file and `memcached_bridge::hot::kernel`, which have the same constants.

#pragma once

#include <linux/bpf.h>
#include <stdbool.h>

#include <bpf/bpf_helpers.h>

// Longer keys are left to the worker.
#define MAX_KEY 128
// Clients behind more networks are left to the worker.
#define MAX_NETWORKS 16
// Maximum number of servers of a pool.
#define MAX_SERVERS 1024
// Places for pools.
#define POOL_BITS 10
// In place of a server's index: the worker finds the server.
#define ASK_WORKER 0xffff
// Maximum length of the reply in a slot.
#define MAX_REPLY 1408
// A pool has this many cells for each slot of a worker.
#define CELLS_PER_SLOT 16
// The table that counts the recent gets of each key has 2 to the power of this many entries.
#define COUNT_BITS 17
// Masks the timestamp, in seconds, in an entry of the table of recent gets.
#define SECOND_MASK 0xffffff

// Places are indexes into `words`.
struct pool {
	__u64 address;
	__u64 bit;
	__be32 node;
	__u16 hash;
	// Whether other nodes may write as soon as a value's lease has ended. The program then reads the exact clock, not the coarse one.
	__u16 is_shared;
	// The index of the pool's first word. `enum state` names the words that begin there.
	__u32 state;
	__u32 networks;
	__u32 servers;
	__u32 ring;
	__u32 counters;
	__u32 counters_of_cpu;
	// The cells, which tell until when a key may be cached. The counts of recent gets follow them.
	__u32 cells;
	// 0: the pool has no cache.
	__u32 epochs;
	// The first slot.
	__u32 values;
	__u16 workers;
	// Each worker has 2 to the power of this many slots.
	__u16 slot_bits;
};

// Words of `state`.
enum state {
	// The upper half has the kind of the ring, the lower one the number of its entries. 0: the worker serves all requests.
	RING_STATE,
	// The node's own MAC address and VLAN.
	NODE_STATION,
	// The number of a key's recent gets for which one sample goes to the worker. It is below 256.
	GETS_PER_SAMPLE,
};

// Words of `epochs`.
enum epoch { GATE, CLOSED, FLUSHES, VALUES_OF_WRITES };

// A key, and zeros behind it.
struct key {
	__u64 words[MAX_KEY / 8];
};

// A value that may be answered.
struct value {
	// Odd while the worker writes it.
	__u64 version;
	__u64 pool_epoch;
	__u64 bucket_epoch;
	// From here on the worker answers, so that it asks the server again before the value expires.
	__u64 refresh;
	__u64 expires;
	// The word with the epoch of the key's bucket.
	__u32 bucket;
	__u16 key_len;
	__u16 reply_len;
	// The checksum of the reply.
	__u64 sum;
	__u64 hits;
	struct key key;
	unsigned char reply[MAX_REPLY];
};

#define NO_KEY (~0ull)
enum hash { FNV1A_64, FNV1_64, FNV1A_32, FNV1_32, ONE_AT_A_TIME };
// How a hash finds its entry in a ring: see `TableKind`.
enum kind { UPPER_BITS = 1, REMAINDER, JUMP, RENDEZVOUS };
enum counter { REDIRECTED, HITS, VALUE_CHANGED, HAIRPINNED, REQUESTS_OF_SERVERS };

// The second word multiplies the address of a pool so that the upper bits of the product are its place here.
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 1 << POOL_BITS);
	__type(key, __u32);
	__type(value, struct pool);
} pools SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, __u64);
} words SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct value);
} values SEC(".maps");

static __always_inline __u64 *word(__u32 index)
{
	return bpf_map_lookup_elem(&words, &index);
}

// Reads a word that others change at any time. 0 if there is none.
static __always_inline __u64 read_word(__u32 index)
{
	__u64 *found = word(index);
	return found ? *(volatile __u64 *)found : 0;
}

// Words before those of the pools: the time of the kernel minus that of the workers, and what addresses of pools are multiplied by.
enum global { CLOCK, MULTIPLIER };

// The pool at an address, or 0.
static __always_inline struct pool *pool_at(__be32 ip, __be16 port, __u64 vlan)
{
	__u64 address = ip | (__u64)port << 32 | vlan << 48;
	__u32 place = address * read_word(MULTIPLIER) >> (64 - POOL_BITS);
	struct pool *pool = bpf_map_lookup_elem(&pools, &place);
	return pool && pool->bit && pool->address == address ? pool : 0;
}

static __always_inline void count(const struct pool *pool, __u32 counter)
{
	__u64 *counted = word(pool->counters + bpf_get_smp_processor_id() * pool->counters_of_cpu + counter);
	if (counted)
		*counted += 1;
}
