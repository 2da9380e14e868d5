"""What programs and methods use to define tasks, to start jobs, and to follow them."""
