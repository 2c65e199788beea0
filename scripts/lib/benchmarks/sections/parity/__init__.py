"""Memory beside Redis 8 and Valkey 9, and what compact values cost in CPU."""
