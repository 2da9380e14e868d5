"""Runs one shared replica for all programs that have opened a data folder with `concoord.open`.

Four file locks coordinate the programs and the replica. The operating system releases a lock when
its holder dies, so a crash leaves nothing to clean up.

- The *gate* is the lock on the data folder itself. A program holds it while it opens the folder, so
  programs open a folder one at a time.
- Every program that has the folder open holds a shared lock on `programs`, as do its forked
  children. The replica waits for an exclusive lock on that file, and exits once it gets the lock.
- The replica holds the lock on `replica`. If a program can take this lock, no replica runs. The
  program then starts a replica, and passes the lock on to it.
- The program that prints the replica's output holds the lock on `console`.

The last three files are in the subfolder `concoord-open`, and so is the replica's Unix socket. So
programs in different containers share a folder like any others.
"""
