#!/usr/bin/ruby
# Stores the keys of the file MEMCACHED_KEYS on MEMCACHED_SERVERS, which are `HOST:PORT:WEIGHT` with spaces between them, with dalli.
require "dalli"

client = Dalli::Client.new(ENV.fetch("MEMCACHED_SERVERS").split, raw: true, socket_timeout: 30)
File.foreach(ENV.fetch("MEMCACHED_KEYS"), chomp: true) do |key|
  client.set(key, "x") or abort("#{key} is not stored")
end
