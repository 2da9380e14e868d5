"""Serves a data folder to the programs that have opened it with `concoord.open`.

Four file locks coordinate them. The system releases each when its holder dies.

| lock | holder |
| --- | --- |
| the data folder itself, called the *gate* | a program while it opens the folder |
| `programs` | all programs, shared, and their forks. The replica waits for it, and then ends |
| `replica` | the replica. A program that gets it starts one, and passes the lock on |
| `console` | the program that shows the replica's output |

The last three are in the subfolder `concoord-open`.
"""
