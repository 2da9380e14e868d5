"""The commands `concoord check` and `concoord object`."""
