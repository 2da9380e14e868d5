"""What the proxies of a schedule share: its rules, and their calls."""
