"""The shell commands that let a Redis of ours start after a torn write, which it would otherwise refuse for ever.

They run in its data directory. The damaged files are kept beside the repaired ones. Whatever is cut off is disposable:
the members notice an older or empty Redis, and fill it again. `image/redis-start.sh` has a generated copy.
"""

REPAIR = """\
manifest=appendonlydir/appendonly.aof.manifest
is_sound() { grep -q '^file ' $manifest && redis-check-aof $manifest; }
if [ -e $manifest ] && command -v redis-check-aof >/dev/null && ! is_sound; then
  rm -rf appendonlydir.damaged
  cp -a appendonlydir appendonlydir.damaged || true
  echo y | redis-check-aof --fix $manifest && is_sound || rm -r appendonlydir
fi"""
