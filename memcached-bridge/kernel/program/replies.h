// Puts the reply to a get together from the slots that the node has filled.
//
// Functions that are not static are verified once, each by itself. The verifier wants them to check their pointers.
#pragma once

#include "segment.h"

#define EACH_BYTE 0x0101010101010101ull
// A text of up to seven letters, as a word in memory.
#define WORD(text) (*(const __u64 *)(text "\0\0\0\0\0\0\0"))

static __always_inline __u64 mix(__u64 hash, __u64 word)
{
	hash = (hash ^ word) * 0x9e3779b97f4a7c15ull;
	return hash ^ hash >> 32;
}

static __always_inline __u64 request_word(const struct get *get, __u64 at)
{
	barrier_var(at);
	return at <= MAX_REQUEST ? *(const __u64 *)(get->request + at) : 0;
}

static __always_inline void set_reply_word(struct connection *c, __u64 at, __u64 word)
{
	barrier_var(at);
	if (at <= MAX_REPLY)
		*(__u64 *)(c->reply + at) = word;
}

// Counts bytes that were written behind the reply. Returns whether they fit.
static __always_inline bool lengthen_reply(struct connection *c, __u32 len, __u64 sum)
{
	c->reply_sum += sum_at(c->reply_len, fold(sum));
	c->reply_len += len;
	return c->reply_len <= MAX_REPLY;
}

// Reads the name at offset `at` of the request, and returns its length. A key ends at a space, the name of `mg` at the end of the line.
__noinline int read_name(struct get *get, __u32 at)
{
	if (!get)
		return 0;
	struct name *name = &get->name;
	__u64 hash = 0, lowest = EACH_BYTE * (get->form == META_GET ? ' ' : '!');
#pragma clang loop unroll(disable)
	for (__u32 index = 0; index < NAME_WORDS; index++) {
		__u64 word = request_word(get, at + index * 8);
		// The lowest bit of `ends` is the top bit of the first byte below `lowest`.
		__u64 ends = (word - lowest) & ~word & EACH_BYTE << 7;
		__u64 kept = ((ends & -ends) >> 7) - 1;
		name->words[index] = word & kept;
		hash = mix(hash, word & kept);
		if (ends) {
			__u32 len = index * 8 + ((kept & EACH_BYTE) * EACH_BYTE >> 56);
			name->tag = get->scope << 16 | get->form << 8 | len;
			name->hash = mix(hash, name->tag);
			return len;
		}
	}
	return 0;
}

static __always_inline bool has_name(struct slot *slot, struct name *name)
{
#pragma clang loop unroll(disable)
	for (__u32 index = 0; index < NAME_WORDS && index * 8 < (name->tag & 0xff); index++)
		if (slot->name[index] != name->words[index])
			return false;
	return true;
}

__noinline int copy_reply(struct connection *c, struct slot *slot)
{
	if (!c || !slot)
		return false;
	__u32 len = READ_ONCE(slot->reply_len);
	__u64 sum = 0;
#pragma clang loop unroll(disable)
	for (__u32 index = 0; index < MAX_REPLY / 8 && index * 8 < len; index++) {
		__u64 word = slot->reply[index];
		set_reply_word(c, READ_ONCE(c->reply_len) + index * 8, word);
		sum += (__u32)word + (word >> 32);
	}
	return lengthen_reply(c, len, sum);
}

// Appends the reply for `get->name`. Returns false if no slot has a valid one.
__noinline int append_reply(struct connection *c, struct get *get)
{
	if (!c || !get)
		return false;
	struct name *name = &get->name;
#pragma clang loop unroll(disable)
	for (__u32 way = 0; way < WAYS; way++) {
		struct slot *slot = entry(&slots, name->hash % (SLOTS / WAYS) * WAYS + way);
		if (!slot)
			return false;
		__u64 version = READ_ONCE(slot->version);
		fence(c);
		if (version & 1 || slot->tag != name->tag || get->now >= slot->until || !has_name(slot, name))
			continue;
		if (guard(slot->guards[0]) != slot->marks[0] || guard(slot->guards[1]) != slot->marks[1] || !copy_reply(c, slot))
			return false;
		get->counters[get->keys++ % MAX_KEYS] = slot->counter;
		slot->hits++;
		fence(c);
		return READ_ONCE(slot->version) == version;
	}
	return false;
}

// Puts the reply to `get->request` into `c->reply`. Returns false unless the request is one whole get, and all its keys have a slot.
__noinline int make_reply(struct connection *c, struct get *get)
{
	if (!c || !get)
		return false;
	__u64 first = request_word(get, 0);
	__u32 at;
	if ((first & 0xffffffff) == WORD("get "))
		get->form = GET, at = 4;
	else if ((first & 0xffffffffff) == WORD("gets "))
		get->form = GETS, at = 5;
	else if ((first & 0xffffff) == WORD("mg "))
		get->form = META_GET, at = 3;
	else
		return false;
	get->keys = c->reply_len = c->reply_sum = 0;
#pragma clang loop unroll(disable)
	for (__u32 key = 0; key < MAX_KEYS; key++) {
		__u32 len = read_name(get, at);
		if (!len || !append_reply(c, get))
			return false;
		at += len;
		__u64 rest = request_word(get, at);
		if (rest == WORD("\r\n") && at + 2 == c->request_len) {
			set_reply_word(c, c->reply_len, WORD("END\r\n"));
			return get->form == META_GET || lengthen_reply(c, 5, WORD("END\r\n"));
		}
		if ((rest & 0xff) != ' ')
			return false;
		at++;
	}
	return false;
}

// Counts the keys of the reply that this processor has just made.
__noinline int count_hits(void)
{
	struct get *get = entry(&gets, 0);
	for (__u32 key = 0; get && key < MAX_KEYS && key < get->keys; key++)
		increment(&hits, HIT_COUNTERS, get->counters[key]);
	return 0;
}
