#!/bin/sh
# Returns once haproxy sends requests to this server, and fails if the server exits first. wiki.service runs it.

# haproxy needs two good checks, a second apart (`inter` and `rise`). Four good probes span three seconds.
good=0
while kill -0 "$MAINPID"; do
  if curl --silent --fail --max-time 1 --noproxy '*' --output /dev/null "http://$HOST:$PORT/readyz"; then
    good=$((good + 1))
  else
    good=0
  fi
  [ "$good" -lt 4 ] || exit 0
  sleep 1
done
exit 1
