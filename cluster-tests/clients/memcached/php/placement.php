<?php
// Stores the keys of the file MEMCACHED_KEYS on MEMCACHED_SERVERS, which are `HOST:PORT:WEIGHT` with spaces between them. PHP's
// extension and its setting are in MEMCACHED_PLACEMENT.
[$extension, $setting] = explode(' ', getenv('MEMCACHED_PLACEMENT'), 2);
$servers = array_map(fn($server) => explode(':', $server), explode(' ', getenv('MEMCACHED_SERVERS')));

function memcached(string $setting, array $servers): Memcached
{
    $client = new Memcached();
    $options = [
        'default' => [],
        'consistent' => [Memcached::OPT_DISTRIBUTION => Memcached::DISTRIBUTION_CONSISTENT],
        'compatible' => [Memcached::OPT_LIBKETAMA_COMPATIBLE => true],
        'prefix' => [Memcached::OPT_LIBKETAMA_COMPATIBLE => true, Memcached::OPT_PREFIX_KEY => 'app:'],
        'crc' => [Memcached::OPT_HASH => Memcached::HASH_CRC],
    ][$setting];
    $client->setOptions($options + [Memcached::OPT_CONNECT_TIMEOUT => 30000, Memcached::OPT_POLL_TIMEOUT => 30000]);
    foreach ($servers as [$host, $port, $weight]) {
        $client->addServer($host, (int) $port, (int) $weight);
    }
    return $client;
}

function memcache(string $setting, array $servers): Memcache
{
    [$strategy, $function] = explode(' ', $setting);
    ini_set('memcache.hash_strategy', $strategy);
    ini_set('memcache.hash_function', $function);
    $client = new Memcache();
    foreach ($servers as [$host, $port, $weight]) {
        $client->addServer($host, (int) $port, true, (int) $weight, 30);
    }
    return $client;
}

$client = $extension($setting, $servers);
foreach (file(getenv('MEMCACHED_KEYS'), FILE_IGNORE_NEW_LINES) as $key) {
    if (!$client->set($key, 'x')) {
        fwrite(STDERR, "$key is not stored\n");
        exit(1);
    }
}
