#include "shim.h"

#include <dlfcn.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include <rte_branch_prediction.h>
#include <rte_eth_bond_8023ad.h>
#include <rte_prefetch.h>
#include <rte_version.h>

bool fabric_mbuf_linearize(struct rte_mbuf **mbuf)
{
	if (rte_pktmbuf_linearize(*mbuf) == 0)
		return true;
	rte_pktmbuf_free(*mbuf);
	*mbuf = NULL;
	return false;
}

uint16_t fabric_receive(uint16_t port, uint16_t queue, uint16_t ingress, struct rte_mbuf **into, uint16_t room,
			uint64_t *dropped)
{
	uint16_t received = rte_eth_rx_burst(port, queue, into, room);
	uint16_t kept = 0;

	for (uint16_t i = 0; i < received; i++) {
		struct rte_mbuf *mbuf = into[i];

		if (unlikely(mbuf->nb_segs != 1) && !fabric_mbuf_linearize(&into[i])) {
			*dropped += 1;
			continue;
		}
		rte_prefetch0(rte_pktmbuf_mtod(mbuf, void *));
		mbuf->port = ingress;
		into[kept++] = mbuf;
	}
	return kept;
}

uint16_t fabric_transmit(uint16_t port, uint16_t queue, struct rte_mbuf **packets, uint16_t count)
{
	uint16_t sent = rte_eth_tx_burst(port, queue, packets, count);

	if (unlikely(sent < count))
		rte_pktmbuf_free_bulk(packets + sent, count - sent);
	return count - sent;
}

uint16_t fabric_offer(uint16_t port, uint16_t queue, struct rte_mbuf **packets, uint16_t count)
{
	return rte_eth_tx_burst(port, queue, packets, count);
}

uint16_t fabric_partition_by_pool(const struct rte_mempool *pool, struct rte_mbuf **packets, uint16_t count)
{
	uint16_t own = 0;

	for (uint16_t i = 0; i < count; i++) {
		struct rte_mbuf *mbuf = packets[i];

		if (mbuf->pool != pool)
			continue;
		packets[i] = packets[own];
		packets[own++] = mbuf;
	}
	return own;
}

uint32_t fabric_buffer_bytes(uint16_t data_room)
{
	return rte_mempool_calc_obj_size(sizeof(struct rte_mbuf) + RTE_PKTMBUF_HEADROOM + data_room, 0, NULL);
}

struct rte_mbuf *fabric_mbuf_alloc(struct rte_mempool *pool)
{
	return rte_pktmbuf_alloc(pool);
}

void fabric_mbuf_free(struct rte_mbuf *mbuf)
{
	rte_pktmbuf_free(mbuf);
}

int fabric_mbuf_chain(struct rte_mbuf *head, struct rte_mbuf *tail)
{
	return rte_pktmbuf_chain(head, tail);
}

int fabric_xdp_rx_queue_setup(uint16_t port, uint16_t queue, uint16_t descriptors, unsigned int node,
			      const struct rte_eth_rxconf *config, struct rte_mempool *pool)
{
	struct rte_mempool_memhdr *chunk = STAILQ_FIRST(&pool->mem_list);
	char *start = chunk->addr, *end = start;
	size_t object = rte_mempool_calc_obj_size(pool->elt_size, pool->flags, NULL), claimed;
	uint32_t populated = pool->populated_size;
	const struct rte_memseg *after;
	int result;

	/* The kernel takes only one contiguous range. */
	STAILQ_FOREACH(chunk, &pool->mem_list, next) {
		if (chunk->addr == end)
			end += chunk->len;
	}
	claimed = (end - start) / object;
	/* The last object is covered only by rounding up, which needs mapped memory after it. */
	after = rte_mem_virt2memseg(end + object, NULL);
	if (after && after->addr)
		claimed += 1;
	pool->populated_size = RTE_MAX((size_t)populated, claimed);
	result = rte_eth_rx_queue_setup(port, queue, descriptors, node, config, pool);
	pool->populated_size = populated;
	return result;
}

void fabric_xdp_free_buffer(struct rte_mempool *pool, uint64_t address)
{
	struct rte_mempool_memhdr *chunk = STAILQ_FIRST(&pool->mem_list);
	char *umem = RTE_PTR_ALIGN_FLOOR((char *)chunk->addr, getpagesize());
	struct rte_mbuf *mbuf = (struct rte_mbuf *)(umem + address + pool->header_size);

	if ((RTE_VER_YEAR == 22 || RTE_VER_YEAR == 24) && RTE_VER_MONTH == 11)
		rte_pktmbuf_free(mbuf);
}

static char bpf_warnings[2048];

/* Level 0 is a warning in both libraries. */
static int collect_warning(int level, const char *format, va_list arguments)
{
	size_t used = strlen(bpf_warnings);

	return level == 0 ? vsnprintf(bpf_warnings + used, sizeof(bpf_warnings) - used, format, arguments) : 0;
}

void fabric_bpf_collect_warnings(void)
{
	static const char *const setters[][2] = {
		{"libbpf.so.0", "libbpf_set_print"},
		{"libbpf.so.1", "libbpf_set_print"},
		{"libxdp.so.1", "libxdp_set_print"},
	};

	bpf_warnings[0] = 0;
	for (size_t i = 0; i < RTE_DIM(setters); i++) {
		/* DPDK has loaded the libraries with its drivers, if they are installed. */
		void *library = dlopen(setters[i][0], RTLD_LAZY | RTLD_NOLOAD);
		void *(*set_print)(int (*)(int, const char *, va_list)) = library ? dlsym(library, setters[i][1]) : NULL;

		if (set_print)
			set_print(collect_warning);
	}
}

const char *fabric_bpf_warnings(void)
{
	return bpf_warnings;
}

int fabric_link_get(uint16_t port, struct fabric_link *link)
{
	struct rte_eth_link state = {0};
	int result = rte_eth_link_get_nowait(port, &state);

	link->speed = state.link_speed;
	link->up = state.link_status == RTE_ETH_LINK_UP;
	return result;
}

#if RTE_VERSION >= RTE_VERSION_NUM(23, 11, 0, 0)
#define MEMBER_INFO rte_eth_bond_8023ad_member_info
#else
#define MEMBER_INFO rte_eth_bond_8023ad_slave_info
#endif

int fabric_bond_is_distributing(uint16_t bond, uint16_t member)
{
	struct MEMBER_INFO info;
	char name[32];
	int result = -ENOTSUP;

	/* The driver is a plug-in, which the binary must not need. Its ABI changes each November. */
	snprintf(name, sizeof(name), "librte_net_bond.so.%d", RTE_VER_YEAR + (RTE_VER_MONTH == 11));
	void *driver = dlopen(name, RTLD_LAZY | RTLD_NOLOAD);

	if (driver) {
		__typeof__(MEMBER_INFO) *describe = dlsym(driver, RTE_STR(MEMBER_INFO));

		if (describe)
			result = describe(bond, member, &info);
		dlclose(driver);
	}
	return result < 0 ? result : (info.actor_state & STATE_DISTRIBUTING) != 0;
}

uint32_t fabric_lcore_id(void)
{
	return rte_lcore_id();
}

uint64_t fabric_rdtsc(void)
{
	return rte_rdtsc();
}

int fabric_errno(void)
{
	return rte_errno;
}
