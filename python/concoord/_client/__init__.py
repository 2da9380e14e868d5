"""Proxies and sessions: what runs in the programs that call a cluster or open a folder."""
