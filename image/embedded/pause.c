/* The program that holds a pod's namespaces: it sleeps, buries orphaned children and leaves on
 * SIGTERM or SIGINT. No C library: the whole image is this file and a few empty directories. */
#include <asm/unistd.h>
#include <linux/signal.h>
#include <linux/wait.h>

static long call(long number, long a, long b, long c, long d)
{
#if defined(__aarch64__)
	register long x8 __asm__("x8") = number, x0 __asm__("x0") = a, x1 __asm__("x1") = b;
	register long x2 __asm__("x2") = c, x3 __asm__("x3") = d;
	__asm__ volatile("svc 0" : "+r"(x0) : "r"(x8), "r"(x1), "r"(x2), "r"(x3) : "memory");
	return x0;
#else
	register long r10 __asm__("r10") = d;
	long result;
	__asm__ volatile("syscall" : "=a"(result) : "a"(number), "D"(a), "S"(b), "d"(c), "r"(r10)
			 : "rcx", "r11", "memory");
	return result;
#endif
}

__attribute__((noreturn, used)) void _start(void)
{
	unsigned long all = ~0UL; /* every signal is waited for, none is handled */

	call(__NR_rt_sigprocmask, SIG_BLOCK, (long)&all, 0, sizeof(all));
	for (;;) {
		long signal = call(__NR_rt_sigtimedwait, (long)&all, 0, 0, sizeof(all));

		if (signal == SIGTERM || signal == SIGINT)
			for (;;)
				call(__NR_exit_group, 0, 0, 0, 0);
		while (call(__NR_wait4, -1, 0, WNOHANG, 0) > 0)
			;
	}
}
