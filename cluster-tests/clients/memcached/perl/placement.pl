#!/usr/bin/perl
# Stores the keys of the file MEMCACHED_KEYS on MEMCACHED_SERVERS, which are `HOST:PORT:WEIGHT` with spaces between them, with
# Cache::Memcached.
use strict;
use warnings;
use Cache::Memcached;

my @servers = map { /^(.*):(\d+)$/ ? [$1, $2] : die } split / /, $ENV{MEMCACHED_SERVERS};
my $client = Cache::Memcached->new({servers => \@servers, connect_timeout => 30, select_timeout => 30});
open my $keys, '<', $ENV{MEMCACHED_KEYS} or die $!;
while (my $key = <$keys>) {
    chomp $key;
    $client->set($key, 'x') or die "$key is not stored\n";
}
