/* Preloaded into the programs that open stored data: stops their clock at NOW, so that nothing in it ever expires. With PORT,
 * it also leads every connection to the test's own controller, so that stored addresses need no rewriting. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <netdb.h>
#include <netinet/in.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *time) {
  if (clock != CLOCK_REALTIME) return syscall(SYS_clock_gettime, clock, time);
  *time = (struct timespec){.tv_sec = NOW};
  return 0;
}

#ifdef PORT
int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints, struct addrinfo **found) {
  __typeof__(getaddrinfo) *resolve = dlsym(RTLD_NEXT, "getaddrinfo");
  return resolve("127.0.0.1", service, hints, found);
}

int connect(int socket, const struct sockaddr *address, socklen_t length) {
  struct sockaddr_in controller = {AF_INET, htons(PORT), {htonl(INADDR_LOOPBACK)}};
  switch (address->sa_family) {
  case AF_INET:
    return syscall(SYS_connect, socket, &controller, sizeof controller);
  case AF_INET6:
    errno = ENETUNREACH;
    return -1;
  default:
    return syscall(SYS_connect, socket, address, length);
  }
}
#endif
