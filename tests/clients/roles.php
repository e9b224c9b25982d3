<?php
// Predis and phpredis as applications that read from replicas. roles.py describes the protocol.

error_reporting(E_ALL & ~E_DEPRECATED);
ini_set('display_errors', 'stderr');
require 'Predis/autoload.php';

[, $name, $given] = $argv;
['ports' => $ports, 'keys' => $keys] = json_decode($given, true);
$addresses = array_map(fn ($port) => "127.0.0.1:$port", $ports);
$urls = array_map(fn ($address) => "tcp://$address?timeout=10", $addresses);

// Each returns functions that read a key, list the keys of all primaries, and flush all primaries.
$connect = [
    'Predis cluster' => function () use ($urls) {
        $client = new Predis\Client($urls, ['cluster' => 'redis']);
        $client->getConnection()->askSlotsMap();
        $each = fn ($run) => array_map($run, array_values(iterator_to_array($client)));
        return [
            fn ($key) => $client->get($key),
            fn () => array_merge(...$each(fn ($primary) => $primary->keys('*'))),
            fn () => $each(fn ($primary) => (string) $primary->flushall()),
        ];
    },
    'Predis sentinel' => function () use ($urls) {
        // After a write, a client also reads from the master.
        $new = fn () => new Predis\Client($urls, ['replication' => 'sentinel', 'service' => 'mymaster']);
        [$reader, $writer] = [$new(), $new()];
        return [fn ($key) => $reader->get($key), fn () => $reader->keys('*'), fn () => [(string) $writer->flushall()]];
    },
    'phpredis cluster' => function () use ($addresses) {
        $client = new RedisCluster(null, $addresses, 10, 10);
        $client->setOption(RedisCluster::OPT_SLAVE_FAILOVER, RedisCluster::FAILOVER_DISTRIBUTE_SLAVES);
        return [
            fn ($key) => $client->get($key),
            fn () => $client->keys('*'),
            fn () => array_map(fn ($primary) => $client->flushAll($primary), $client->_masters()),
        ];
    },
];

$client = null;
while (($line = fgets(STDIN)) !== false) {
    try {
        [$get, $list, $flush] = $client ??= $connect[$name]();
        $reply = match (trim($line)) {
            'read' => array_map($get, $keys),
            'list' => $list(),
            'flush' => $flush(),
        };
    } catch (Exception $error) {
        // An exception ends a PHP request, and the next one has a new client.
        $client = null;
        $reply = ['error' => (string) $error];
    }
    echo json_encode($reply), "\n";
}
