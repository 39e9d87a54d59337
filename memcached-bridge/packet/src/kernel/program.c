// Answers and redirects gets of one key in the kernel, before a worker sees them. Whatever the programs do not handle goes to a worker,
// which decides by the same rules.
//
//   tables.h   the maps with the pools and their hot values
//   get.h      reads a get, and decides what happens to it
//   xdp.h      the program for ports of `net_af_xdp`
//   tc.h       the program for an interface of the host

#include "tc.h"
#include "xdp.h"

char LICENSE[] SEC("license") = "Apache-2.0";
