"""The writer's control of resyncs, recoveries, checks and repairs."""
