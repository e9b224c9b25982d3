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
            'get' => fn ($key) => $client->get($key),
            'list' => fn () => array_merge(...$each(fn ($primary) => $primary->keys('*'))),
            'flush' => fn () => $each(fn ($primary) => (string) $primary->flushall()),
        ];
    },
    'Predis sentinel' => function () use ($urls) {
        // After a write, a client also reads from the master.
        $new = fn () => new Predis\Client($urls, ['replication' => 'sentinel', 'service' => 'mymaster']);
        [$reader, $writer] = [$new(), $new()];
        return [
            'get' => fn ($key) => $reader->get($key),
            'list' => fn () => $reader->keys('*'),
            'flush' => fn () => [(string) $writer->flushall()],
        ];
    },
    'phpredis cluster' => function () use ($addresses) {
        $client = new RedisCluster(null, $addresses, 3, 3);
        $with = function ($failover) use ($client) {
            $client->setOption(RedisCluster::OPT_SLAVE_FAILOVER, $failover);
            return $client;
        };
        // While it distributes reads, phpredis also sends the commands for one primary to its replicas.
        return [
            'get' => fn ($key) => $with(RedisCluster::FAILOVER_DISTRIBUTE_SLAVES)->get($key),
            'list' => fn () => $with(RedisCluster::FAILOVER_NONE)->keys('*'),
            'flush' => fn () => array_map($with(RedisCluster::FAILOVER_NONE)->flushAll(...), $client->_masters()),
        ];
    },
];

// A long-running worker reads. The other operations have a new client, as a web request has.
$worker = null;
while (($line = fgets(STDIN)) !== false) {
    try {
        $reply = match (trim($line)) {
            'read' => array_map(($worker ??= $connect[$name]())['get'], $keys),
            'list' => $connect[$name]()['list'](),
            'flush' => $connect[$name]()['flush'](),
        };
    } catch (Exception $error) {
        $reply = ['error' => $error->getMessage()];
    }
    echo json_encode($reply), "\n";
}
