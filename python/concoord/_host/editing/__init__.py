"""The worker's part of `concoord.edit`. A worker imports these modules at its first edit."""
