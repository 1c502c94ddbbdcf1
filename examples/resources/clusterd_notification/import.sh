terraform import clusterd_notification.ops ops
