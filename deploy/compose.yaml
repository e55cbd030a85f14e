# A mesh of three nodes on one machine, at localhost:5000, :5010 and :5020. Create the secret that the nodes share first. It must
# be readable by the user that they run as (65532):
#
#   head -c 32 /dev/urandom | base64 >deploy/mesh.secret
#   sudo chown 65532 deploy/mesh.secret && sudo chmod 0400 deploy/mesh.secret
#   docker compose -f deploy/compose.yaml up --build
#
# FLOTILLA_EXPECT lets all nodes start with the same settings: once all three are up, node1 creates the mesh and the others join.
# After "flotilla drain", stop the service of that node, or compose restarts it again and again.
#
# To run one node on each of several machines, set the host names in the same way, and publish 5001/tcp and 5002/tcp+udp. Set
# FLOTILLA_ADVERTISE to the address of each machine, because a node would otherwise announce that of its container. Remove FLOTILLA_OPEN.

x-node: &node
  image: flotilla
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  environment: &environment
    FLOTILLA_EXPECT: node1,node2,node3
    # Clients of a published port are not on the container's loopback. Add an account before you publish a port on another address.
    FLOTILLA_OPEN: "true"
    FLOTILLA_SECRET_FILE: /run/secrets/mesh
  secrets: [mesh]
  healthcheck:
    test: ["CMD", "/flotilla", "status", "--node-only"]
    interval: 10s
    start_period: 30s
  restart: unless-stopped
  stop_grace_period: 50s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  node1:
    <<: *node
    hostname: node1
    ports: ["127.0.0.1:5000:5000"]
    volumes: ["data1:/data"]
    environment: { <<: *environment, FLOTILLA_NAME: node1 }
  node2:
    <<: *node
    hostname: node2
    ports: ["127.0.0.1:5010:5000"]
    volumes: ["data2:/data"]
    environment: { <<: *environment, FLOTILLA_NAME: node2 }
  node3:
    <<: *node
    hostname: node3
    ports: ["127.0.0.1:5020:5000"]
    volumes: ["data3:/data"]
    environment: { <<: *environment, FLOTILLA_NAME: node3 }

secrets:
  mesh:
    file: ./mesh.secret

volumes:
  data1:
  data2:
  data3:
