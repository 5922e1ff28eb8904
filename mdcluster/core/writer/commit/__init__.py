"""The writer's commit pipeline, from a proposal until every node has applied it."""
