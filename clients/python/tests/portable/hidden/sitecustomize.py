"""Removes what macOS or Windows lacks from each interpreter that has this directory in PYTHONPATH."""

import functools
import os
import select
import signal
import sys

MODULES = "fcntl grp pty pwd resource syslog termios tty"


def remove(module, names):
    for name in names.split():
        vars(module).pop(name, None)


for hidden in MODULES.split():
    sys.modules[hidden] = None
remove(select, "epoll poll " + " ".join(name for name in dir(select) if "POLL" in name))
remove(os, "eventfd fork getuid killpg memfd_create pidfd_open pipe2 register_at_fork sched_getaffinity setsid")
remove(signal, "SIGALRM SIGHUP SIGUSR1 SIGUSR2 alarm pthread_kill setitimer")

# `socket` imports `selectors`, which must not find epoll.
import socket  # noqa: E402

if hasattr(socket, "AF_UNIX"):
    # Windows emulates the pair with TCP.
    socket.socketpair = functools.partial(socket.socketpair, socket.AF_UNIX)
remove(socket, "AF_UNIX MSG_DONTWAIT MSG_NOSIGNAL TCP_KEEPIDLE TCP_USER_TIMEOUT recv_fds send_fds")
