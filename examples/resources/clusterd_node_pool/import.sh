terraform import clusterd_node_pool.batch batch
