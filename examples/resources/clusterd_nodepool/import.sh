terraform import clusterd_nodepool.batch batch
