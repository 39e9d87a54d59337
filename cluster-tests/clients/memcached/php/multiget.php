#!/usr/bin/php
<?php
// php-memcached must find MEMCACHED_FOUND of the keys `key-10` to `key-69` at MEMCACHED_ADDRESS, and then each of them by itself.
declare(strict_types=1);

function fail(string $why): never
{
    fwrite(STDERR, "$why\n");
    exit(1);
}

[$host, $port] = explode(':', getenv('MEMCACHED_ADDRESS'));
$client = new Memcached();
$client->setOption(Memcached::OPT_BINARY_PROTOCOL, getenv('MEMCACHED_PROTOCOL') === 'binary');
$client->setOption(Memcached::OPT_TCP_NODELAY, true);
$client->addServer($host, (int) $port);
for ($round = 0; $round < 2; $round++) {
    $found = $client->getMulti(array_map(fn ($number) => "key-$number", range(10, 69))) ?: [];
    if (count($found) !== (int) getenv('MEMCACHED_FOUND')) {
        fail(count($found) . " values ({$client->getResultMessage()})");
    }
    foreach ($found as $key => $value) {
        if ($value !== "value-of-$key" || $client->get($key) !== $value) {
            fail("$key has a wrong value");
        }
    }
}
