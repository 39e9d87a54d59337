/* What bindgen reads: the DPDK headers, and plain functions for what DPDK has only as static inline functions
 * and macros. */
#ifndef FABRIC_DPDK_SHIM_H
#define FABRIC_DPDK_SHIM_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include <rte_cycles.h>
#include <rte_dev.h>
#include <rte_eal.h>
#include <rte_errno.h>
#include <rte_ethdev.h>
#include <rte_lcore.h>
#include <rte_mbuf.h>
#include <rte_mempool.h>

/* Macros with casts, which bindgen cannot evaluate. */
static const uint64_t FABRIC_TX_FAST_FREE = RTE_ETH_TX_OFFLOAD_MBUF_FAST_FREE;
static const uint64_t FABRIC_RSS_HASHES =
	RTE_ETH_RSS_IP | RTE_ETH_RSS_UDP | RTE_ETH_RSS_TCP | RTE_ETH_RSS_FRAG_IPV4 | RTE_ETH_RSS_FRAG_IPV6;

/* Where the fields of an mbuf are that the wrapper reads in place. Their nesting in unions changes between
 * releases of DPDK; their widths do not. */
#define FABRIC_FIELD(name, field, bytes) \
	_Static_assert(sizeof(((struct rte_mbuf *)0)->field) == (bytes), #field " has another width"); \
	static const size_t name = offsetof(struct rte_mbuf, field)
FABRIC_FIELD(FABRIC_MBUF_BUF_ADDR, buf_addr, sizeof(void *));
FABRIC_FIELD(FABRIC_MBUF_BUF_LEN, buf_len, 2);
FABRIC_FIELD(FABRIC_MBUF_DATA_OFF, data_off, 2);
FABRIC_FIELD(FABRIC_MBUF_DATA_LEN, data_len, 2);
FABRIC_FIELD(FABRIC_MBUF_PKT_LEN, pkt_len, 4);
FABRIC_FIELD(FABRIC_MBUF_PORT, port, 2);
#undef FABRIC_FIELD

/* Receives at most `room` packets into `into` and says in each that it came in by `ingress`. Every packet handed
 * out is one segment: what came in several is linearized, or freed and added to `*dropped` if it does not fit. */
uint16_t fabric_receive(uint16_t port, uint16_t queue, uint16_t ingress, struct rte_mbuf **into, uint16_t room,
			uint64_t *dropped);

/* Sends `count` packets and frees what the port does not take; returns how many those were. */
uint16_t fabric_transmit(uint16_t port, uint16_t queue, struct rte_mbuf **packets, uint16_t count);

/* Sends as many of `count` packets as the port takes, and returns their number. The others stay the caller's. */
uint16_t fabric_offer(uint16_t port, uint16_t queue, struct rte_mbuf **packets, uint16_t count);

/* Moves the packets that are not of `pool` to the end, the others keep their order; returns how many are of `pool`. */
uint16_t fabric_partition_by_pool(const struct rte_mempool *pool, struct rte_mbuf **packets, uint16_t count);

/* Returns the bytes that one buffer takes in a pool: the pool's header, the mbuf, its headroom, the data room, and padding. Needs no EAL. */
uint32_t fabric_buffer_bytes(uint16_t data_room);

/* An empty mbuf with one reference, or NULL. */
struct rte_mbuf *fabric_mbuf_alloc(struct rte_mempool *pool);
void fabric_mbuf_free(struct rte_mbuf *mbuf);
/* Puts `tail` behind `head`: 0, or a negative number and both as they were. */
int fabric_mbuf_chain(struct rte_mbuf *head, struct rte_mbuf *tail);
/* Makes `*mbuf` one segment, or frees it, sets it to NULL and returns false. */
bool fabric_mbuf_linearize(struct rte_mbuf **mbuf);

/* Does what rte_eth_rx_queue_setup does, for a port of net_af_xdp.
 *
 * The driver shows the kernel as much memory as the pool's objects would take without gaps. But no object crosses a page, so
 * without huge pages two fifths of them lie beyond that, and the kernel would drop their packets. For the time of this call,
 * the pool claims as many objects as fit into all its memory. Only one thread may call this at a time. */
int fabric_xdp_rx_queue_setup(uint16_t port, uint16_t queue, uint16_t descriptors, unsigned int node,
			      const struct rte_eth_rxconf *config, struct rte_mempool *pool);

/* Frees the buffer that a ring of net_af_xdp names by `address`, its offset in the UMEM. The ring must own the buffer.
 *
 * This relies on how the driver of DPDK 22.11 and 24.11 computes addresses, and on its never freeing these buffers itself. With another release,
 * it does nothing. */
void fabric_xdp_free_buffer(struct rte_mempool *pool, uint64_t address);

/* From now on libbpf and libxdp print nothing, and their warnings are collected. Forgets the earlier ones. */
void fabric_bpf_collect_warnings(void);
/* The first warnings since then. */
const char *fabric_bpf_warnings(void);

struct fabric_link {
	/* Mbit/s; UINT32_MAX if unknown. */
	uint32_t speed;
	bool up;
};
/* 0, or a negative errno. Does not wait for the link. */
int fabric_link_get(uint16_t port, struct fabric_link *link);

/* Returns 1 if LACP lets a member of a bond send, and 0 if it does not. A negative number: the bond has another mode, or the
 * member has no link. */
int fabric_bond_is_distributing(uint16_t bond, uint16_t member);

/* UINT32_MAX in a thread that is not registered. */
uint32_t fabric_lcore_id(void);
uint64_t fabric_rdtsc(void);
int fabric_errno(void);

#endif
