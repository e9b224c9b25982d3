<?php
// Reads one key through Laravel's cache. If it has to fill the key, it waits for an element of the list `proceed`.
// usage: php laravel.php PORT

require 'Illuminate/Cache/autoload.php';
require 'Illuminate/Redis/autoload.php';

$server = ['host' => '127.0.0.1', 'port' => (int) $argv[1]];
$redis = new Illuminate\Redis\RedisManager(null, 'phpredis', ['default' => $server]);
$cache = new Illuminate\Cache\Repository(new Illuminate\Cache\RedisStore($redis, 'laravel'));
echo $cache->remember('page', 600, fn () => $redis->connection()->blpop('proceed', 50)[1]);
