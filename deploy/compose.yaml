# A cluster of three nodes on one machine, for tests. To start it, run: docker compose -f deploy/compose.yaml up --build
# In the network of these containers, the name `durahub` has the addresses of all nodes, so SDKs connect to
# http://durahub:8080 and continue when a node fails. On this machine, the nodes have the ports 8080, 8180 and 8280. The
# manual shows how an SDK uses all three (docs/cluster.md#use-several-nodes).
# Dashboard, health and metrics of the first node are at http://localhost:8082.
x-node: &node
  image: durahub
  restart: unless-stopped
  networks: {default: {aliases: [durahub]}}
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # After SIGTERM, a node transfers the leadership of its partitions (up to 5 s), waits for running work (up to 20 s),
  # and then closes its storage.
  stop_grace_period: 45s
  # This health check tests whether the node is ready for work. The health check of the image only tests whether the
  # process answers.
  healthcheck: {test: ["CMD", "/durahub", "health"], interval: 5s, timeout: 6s, retries: 12, start_period: 30s}

x-cluster: &cluster
  DURAHUB_INITIAL_CLUSTER: 1=node1:8083,2=node2:8083,3=node3:8083
  DURAHUB_TASK_HUBS: default
  # Only this machine and the containers of this network can reach the nodes. So they need no credentials.
  DURAHUB_AUTH_MODE: none
  DURAHUB_TRUST_PEER_NETWORK: "true"

services:
  node1:
    <<: *node
    # Only one service builds the image. Docker can fail if several builds write the same tag at the same time.
    build: {context: .., dockerfile: deploy/Dockerfile, args: {BUILD_OPTIONS: --without-training}}
    environment: {<<: *cluster, DURAHUB_NODE_ID: "1"}
    ports: ["127.0.0.1:8080:8080", "127.0.0.1:8082:8082"]
    volumes: [node1:/data]
  node2:
    <<: *node
    environment: {<<: *cluster, DURAHUB_NODE_ID: "2"}
    ports: ["127.0.0.1:8180:8080", "127.0.0.1:8182:8082"]
    volumes: [node2:/data]
  node3:
    <<: *node
    environment: {<<: *cluster, DURAHUB_NODE_ID: "3"}
    ports: ["127.0.0.1:8280:8080", "127.0.0.1:8282:8082"]
    volumes: [node3:/data]

volumes:
  node1:
  node2:
  node3:
