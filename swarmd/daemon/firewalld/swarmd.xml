<?xml version="1.0" encoding="utf-8"?>
<service>
  <short>swarmd</short>
  <description>The ports between the nodes of a swarm: managers (2377), gossip (7946), overlay networks (4789), and ESP for encrypted ones. Allow them only from the other nodes.</description>
  <port protocol="tcp" port="2377"/>
  <port protocol="tcp" port="7946"/>
  <port protocol="udp" port="7946"/>
  <port protocol="udp" port="4789"/>
  <protocol value="esp"/>
</service>
