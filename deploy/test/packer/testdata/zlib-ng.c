// Compresses standard input to gzip with zlib-ng at its default level, for encoders.sh.
#define WITH_GZFILEOP
#include <stdio.h>
#include <zlib-ng.h>

int main(void) {
  static char buffer[1 << 16];
  gzFile out = zng_gzdopen(fileno(stdout), "wb");
  size_t n;
  while ((n = fread(buffer, 1, sizeof buffer, stdin)) > 0) {
    if (zng_gzwrite(out, buffer, n) <= 0) return 1;
  }
  return ferror(stdin) || zng_gzclose(out) != Z_OK;
}
