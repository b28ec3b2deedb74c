//! The smallest possible task: a static program without a C library that exits with status 0.
//!
//! An ordinary `true` spends most of its time in the C library's start-up code, which hides the
//! overhead of the system that runs it. To see that overhead, pass this program to
//! `benches/compare.py --program`. It is not a workspace member, because `cargo test` cannot build
//! a program without `main` and the standard library. Build it with only rustc and a linker:
//!
//! ```text
//! rustc --edition 2024 -C opt-level=z -C panic=abort -C relocation-model=static \
//!     -C link-args="-nostartfiles -nostdlib -static" -o null null.rs
//! ```

#![no_std]
#![no_main]

use core::arch::asm;
use core::panic::PanicInfo;

/// The entry point of the program: exits at once.
#[unsafe(no_mangle)]
pub extern "C" fn _start() -> ! {
    exit()
}

#[cfg(target_arch = "x86_64")]
fn exit() -> ! {
    // SAFETY: `exit` (number 60) takes one integer, touches no memory of ours and does not return.
    unsafe { asm!("syscall", in("rax") 60, in("rdi") 0, options(noreturn, nostack)) }
}

#[cfg(target_arch = "aarch64")]
fn exit() -> ! {
    // SAFETY: `exit` (number 93) takes one integer, touches no memory of ours and does not return.
    unsafe { asm!("svc 0", in("x8") 93, in("x0") 0, options(noreturn, nostack)) }
}

#[panic_handler]
fn panic(_: &PanicInfo) -> ! {
    exit()
}
