"""What tests share: clusters, workers, gateways, outside servers, and a browser."""
