"""Prints the HTML of the console's first page."""

import re
import subprocess
import urllib.parse
import urllib.request

opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor())
with subprocess.Popen(["corten", "console"], text=True, stdout=subprocess.PIPE) as console:
    try:
        login = console.stdout.readline().split()[-1]
        root = re.search(r'url=([^"]*)', opener.open(login, timeout=60).read().decode())[1]
        print(opener.open(urllib.parse.urljoin(login, root), timeout=60).read().decode())
    finally:
        console.kill()
