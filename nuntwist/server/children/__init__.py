"""What the supervisors of workers, the application process and the accounts server share.

- ``supervision``   starts a child process, logs its output, stops it, and delays its restarts
- ``record``        tells an offline restore which of them share the memory with the node
- ``watchdog``      detects that a process has stopped responding
- ``code_changes``  detects that a process has loaded other application code than the node
"""
