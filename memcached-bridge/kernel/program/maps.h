// The memory that the programs share with the node. `memcached_bridge::offers`, `src/program.rs` and `src/table.rs` have the same layout.
#pragma once

#include <linux/bpf.h>
#include <stdbool.h>

#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#define CONNECTIONS 16384
#define SLOTS 4096
// Slots in which a name can be.
#define WAYS 4
#define NAME_WORDS 32
#define MAX_KEYS 16
#define MAX_REQUEST 504
#define MAX_REPLY 1408
// A reply that does not fit through the path is sent in pieces of so many bytes. Every path takes them, and three fill `reply`.
#define PIECE 472
// Counters of hits that each processor has.
#define HIT_COUNTERS 1024

#define READ_ONCE(place) (*(volatile typeof(place) *)&(place))

enum form { GET, GETS, META_GET };

// The reply for one name: a key of `get` or `gets`, or key and flags of `mg`.
struct slot {
	// Odd while the node writes the slot.
	__u64 version;
	// Scope, form and length of the name: 48, 8 and 8 bits.
	__u64 tag;
	__u64 until;
	// The reply is valid while these words of `guards` have these values.
	__u32 guards[2];
	__u64 marks[2];
	__u32 reply_len;
	// Index into `hits`.
	__u32 counter;
	__u64 hits;
	// Both end with zeros.
	__u64 name[NAME_WORDS];
	__u64 reply[MAX_REPLY / 8];
};

// The addresses of a connection, in the order of a segment from the client.
struct flow {
	__be32 client, server;
	__be16 client_port, server_port;
};

// The node's part of a connection, on a cache line of its own.
struct seat {
	// The node owes nothing when the socket has received (lower half) and sent (upper half) so many bytes.
	__u64 idle;
	// The slots that the client may read. 0: none.
	__u64 scope;
	// Segments that each TC program has seen. The node compares them with the socket's counts: see src/bypass.rs.
	__u64 segments_in, segments_out;
	__u64 unused[4];
};

enum state {
	// `first_in` and `first_out` are known.
	MEASURED = 1 << 0,
	// `received` and `sent` have a value.
	HAS_RECEIVED = 1 << 1,
	HAS_SENT = 1 << 2,
	// Both ends have taken on the jump, and `received` also covers the segments from before the tracking. Requests may be answered.
	READY = 1 << 3,
	// The time stamps have jumped.
	TRANSLATED = 1 << 4,
	// The client has not acknowledged the last reply from here.
	PENDING = 1 << 5,
	// A segment of unknown length has passed, so `received` may be too low.
	UNSURE = 1 << 6,
	CLIENT_CLOSED = 1 << 7,
	SERVER_CLOSED = 1 << 8,
	CLIENT_RESET = 1 << 9,
	// The addresses belong to a newer connection.
	GONE = 1 << 10,
	// The client has echoed a time stamp from after the jump.
	CLIENT_JUMPED = 1 << 11,
	// The last repetition of the request went to the socket as a keep-alive.
	PROBED = 1 << 12,
	// The socket has sent a reset, which may get lost.
	SERVER_RESET = 1 << 13,
};

// "Socket's numbers" are the sequence numbers that the kernel's TCP knows. "Client's numbers" are those on the wire.
struct connection {
	// From the node. The programs lower `mss`, and never raise it.
	__u64 cookie;
	__u32 seat, interface, mss, window_scale;

	__u32 state;
	// Socket's numbers: the first byte of each direction, the ends of what has passed, and the last acknowledgement that the socket got.
	__u32 first_in, first_out, received, sent, acknowledged;

	__u32 lock;
	// The client's numbers minus the socket's.
	__u32 more_in, more_out;
	// Client's numbers: the beginnings of the last request that was answered here, and of its reply.
	__u32 request_at, reply_at;
	__u32 request_len, reply_len, reply_sum;
	// The client's last time stamp.
	__be32 echo;

	// The socket's last segment is the pattern for replies.
	__u32 stamp;
	__u64 sent_time;
	__u32 ethernet[3];
	__be16 window;
	__u8 tos, ttl;

	// The last reply, until the client has acknowledged it. Words may reach beyond its last byte.
	__u8 reply[MAX_REPLY + 8];
};

_Static_assert(sizeof(struct connection) == 382 * 4, "`ENTRY` in src/table.rs");

// The request that a processor is answering. It is no part of the connection, so that it stays in the processor's cache.
struct get {
	__u64 now, scope;
	__u32 keys, form;
	__u16 counters[MAX_KEYS];
	struct name {
		__u64 tag, hash, words[NAME_WORDS];
	} name;
	// Zeros follow the last byte.
	__u8 request[MAX_REQUEST + 8];
};

enum event { ANSWERED_XDP, ANSWERED_TC, REPEATED, OLD_DATA, DROP_LOCKED, DROP_NO_BUFFER, EVENTS = 8 };

// An array that the node has as memory. The node sets its size.
#define SHARED(name, entry)                        \
	struct {                                   \
		__uint(type, BPF_MAP_TYPE_ARRAY);  \
		__uint(map_flags, BPF_F_MMAPABLE); \
		__uint(max_entries, 1);            \
		__type(key, __u32);                \
		__type(value, entry);              \
	} name SEC(".maps")

SHARED(slots, struct slot);
SHARED(seats, struct seat);
// The first word is the lowest scope that is still served.
SHARED(guards, __u64);
SHARED(hits, __u64);
SHARED(events, __u64);

// Only the node adds and removes connections.
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, CONNECTIONS);
	__type(key, struct flow);
	__type(value, struct connection);
} connections SEC(".maps");

// A bit for each client port that occurs in `connections`. It spares other traffic the hash table, which does not stay in the processor's cache.
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 65536 / 64);
	__type(key, __u32);
	__type(value, __u64);
} ports SEC(".maps");

// One for each processor is enough: the receiving programs run in soft interrupts, which do not interrupt each other.
struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct get);
} gets SEC(".maps");

static __always_inline void *entry(void *array, __u32 index)
{
	return bpf_map_lookup_elem(array, &index);
}

static __always_inline __u64 guard(__u32 index)
{
	__u64 *word = entry(&guards, index);
	return word ? READ_ONCE(*word) : ~0ull;
}

static __always_inline void increment(void *array, __u32 per_processor, __u32 index)
{
	__u64 *counter = entry(array, bpf_get_smp_processor_id() * per_processor + index);
	if (counter)
		*counter += 1;
}

static __always_inline void count(enum event event)
{
	increment(&events, EVENTS, event);
}

static __always_inline void count_segment(const struct connection *c, const bool is_from_client)
{
	struct seat *seat = entry(&seats, c->seat);
	if (seat)
		*(is_from_client ? &seat->segments_in : &seat->segments_out) += 1;
}

static __always_inline void lower_mss(struct connection *c, __u32 mss)
{
	if (mss < c->mss)
		c->mss = mss;
}

// Keeps reads before it from changing places with reads after it.
static __always_inline void fence(struct connection *c __attribute__((unused)))
{
#ifndef READS_IN_ORDER
	__sync_lock_test_and_set(&c->lock, 1);
#endif
	barrier();
}

static __always_inline bool try_lock(struct connection *c)
{
	return !__sync_val_compare_and_swap(&c->lock, 0, 1);
}

// Tries to take a connection's lock for some microseconds.
__noinline int spin_for_lock(struct connection *c)
{
#pragma clang loop unroll(disable)
	for (int round = 0; c && round < 512; round++)
		if (try_lock(c))
			return true;
	return false;
}

// Takes a connection's lock. `bpf_spin_lock` would forbid all calls while it is held. If the holder does not let go, the caller drops its
// segment, and TCP repeats it.
__noinline int lock(struct connection *c)
{
#pragma clang loop unroll(disable)
	for (int round = 0; round < 512; round++)
		if (spin_for_lock(c))
			return true;
	count(DROP_LOCKED);
	return false;
}

static __always_inline void unlock(struct connection *c)
{
#ifdef WRITES_IN_ORDER
	// An atomic exchange would wait until the whole reply has reached the cache.
	barrier();
	*(volatile __u32 *)&c->lock = 0;
#else
	__sync_lock_test_and_set(&c->lock, 0);
#endif
}
