"""Tests of `mdcluster.config`."""
