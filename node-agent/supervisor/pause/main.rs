//! The program of a pod's pause container in gVisor (docs/decisions/0075). It keeps the sandbox alive, and leaves no
//! zombies in a PID namespace that the pod's containers share.
//!
//! The pause container's root file system has nothing but this file, so that the sandbox sees no file of the host. So
//! the program uses no C library. The node agent's build script compiles it, and the agent embeds it.

#![no_std]
#![no_main]

use core::arch::asm;

const SIGCHLD: usize = 17;
/// The kernel's `struct sigaction` with the handler `SIG_IGN`, and without flags or a mask.
static IGNORE: [usize; 4] = [1, 0, 0, 0];
/// The size of the kernel's signal mask in bytes.
const MASK_BYTES: usize = 8;

#[unsafe(no_mangle)]
extern "C" fn _start() -> ! {
    // The kernel reaps the children of a process that ignores SIGCHLD.
    system_call(
        RT_SIGACTION,
        [SIGCHLD, IGNORE.as_ptr() as usize, 0, MASK_BYTES],
    );
    loop {
        // Without descriptors and a timeout, `ppoll` waits for a signal. Not every architecture has the call `pause`.
        system_call(PPOLL, [0; 4]);
    }
}

#[cfg(target_arch = "x86_64")]
const RT_SIGACTION: usize = 13;
#[cfg(target_arch = "x86_64")]
const PPOLL: usize = 271;

#[cfg(target_arch = "x86_64")]
fn system_call(number: usize, [first, second, third, fourth]: [usize; 4]) {
    // SAFETY: this is Linux's calling convention, and neither of the two calls writes to memory.
    unsafe {
        asm!("syscall", inout("rax") number => _, in("rdi") first, in("rsi") second, in("rdx") third, in("r10") fourth,
            out("rcx") _, out("r11") _, options(nostack));
    }
}

#[cfg(target_arch = "aarch64")]
const RT_SIGACTION: usize = 134;
#[cfg(target_arch = "aarch64")]
const PPOLL: usize = 73;

#[cfg(target_arch = "aarch64")]
fn system_call(number: usize, [first, second, third, fourth]: [usize; 4]) {
    // SAFETY: this is Linux's calling convention, and neither of the two calls writes to memory.
    unsafe {
        asm!("svc 0", in("x8") number, inout("x0") first => _, in("x1") second, in("x2") third, in("x3") fourth,
            options(nostack));
    }
}

#[panic_handler]
fn never_called(_: &core::panic::PanicInfo<'_>) -> ! {
    loop {}
}
