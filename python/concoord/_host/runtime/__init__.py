"""What a running method sees: the functions of `concoord`, the time and random numbers."""
