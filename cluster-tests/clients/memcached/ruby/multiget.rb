#!/usr/bin/ruby
# dalli must find MEMCACHED_FOUND of the keys `key-10` to `key-69` at MEMCACHED_ADDRESS, and then each of them by itself.
require "dalli"

client = Dalli::Client.new(ENV.fetch("MEMCACHED_ADDRESS"), raw: true, socket_timeout: 30)
2.times do
  found = client.get_multi((10...70).map { |number| "key-#{number}" })
  abort("#{found.size} values") if found.size != Integer(ENV.fetch("MEMCACHED_FOUND"))
  found.each do |key, value|
    abort("#{key} has a wrong value") if [value, client.get(key)] != ["value-of-#{key}"] * 2
  end
end
