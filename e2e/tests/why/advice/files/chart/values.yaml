# A new value replaces the pod.
color: red
# Whether an uninstall first runs a backup that does not end.
backup: false
