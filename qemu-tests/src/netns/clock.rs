//! Shifts the clock of a program and of all processes that it forks. Programs read the time through
//! the vDSO, which is mapped into their own memory, so this module patches the vDSO to add an
//! offset. The effect resembles a suspend: the wall clock and the boot time advance, but no
//! monotonic deadline expires. File timestamps still use the host's time.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use anyhow::{Context, bail, ensure};
use nix::sys::ptrace;
use nix::unistd::Pid;
use object::read::elf::ElfFile64;
use object::{Endianness, Object, ObjectSymbol};
use rustix::process::{WaitId, WaitIdOptions, waitid};

/// Machine code that replaces the vDSO's functions. Each function makes the real system call and
/// adds the offset stored in the last eight bytes.
#[rustfmt::skip]
const CODE: [u8; 96] = [
    // clock_gettime: mov eax, 228; syscall; for clocks 0 and 5 (realtime) and 7 (boot time): mov
    // rdx, [ahead]; add [rsi], rdx; ret
    0xb8, 0xe4, 0, 0, 0, 0x0f, 0x05, 0x85, 0xff, 0x74, 0x0b, 0x83, 0xff, 0x05, 0x74, 0x06, 0x83, 0xff, 0x07, 0x74, 0x01, 0xc3,
    0x48, 0x8b, 0x15, 0x3b, 0, 0, 0, 0x48, 0x01, 0x16, 0xc3,
    // gettimeofday: mov eax, 96; syscall; unless rdi is null: mov rdx, [ahead]; add [rdi], rdx; ret
    0xb8, 0x60, 0, 0, 0, 0x0f, 0x05, 0x48, 0x85, 0xff, 0x74, 0x0a,
    0x48, 0x8b, 0x15, 0x24, 0, 0, 0, 0x48, 0x01, 0x17, 0xc3,
    // time: mov eax, 201; syscall with a null rdi; add rax, [ahead]; unless rdi is null: mov [rdi], rax; ret
    0x57, 0x31, 0xff, 0xb8, 0xc9, 0, 0, 0, 0x0f, 0x05, 0x5f, 0x48, 0x03, 0x05, 0x0e, 0, 0, 0,
    0x48, 0x85, 0xff, 0x74, 0x03, 0x48, 0x89, 0x07, 0xc3, 0x90, 0x90, 0x90, 0x90, 0x90,
    // ahead, in seconds
    0, 0, 0, 0, 0, 0, 0, 0,
];
const OFFSET_POSITION: usize = CODE.len() - 8;

/// The vDSO functions to replace, and the position of each replacement in the code.
const REPLACEMENTS: [(&str, usize); 3] = [
    ("__vdso_clock_gettime", 0),
    ("__vdso_gettimeofday", 33),
    ("__vdso_time", 56),
];

/// Builds a command for `program` whose process stops before its first instruction until [`resume`]
/// is called. `double` is the binary whose `wait` subcommand calls [`exec_stopped`].
pub fn command(double: &str, program: &str) -> Command {
    let mut command = Command::new(double);
    command.args(["wait", program]);
    command
}

/// Replaces this process with the program, stopped under ptrace. Returns only on failure.
pub fn exec_stopped(words: &[&str]) -> anyhow::Result<ExitCode> {
    let [program, words @ ..] = words else {
        bail!("no program");
    };
    ptrace::traceme().context("enable ptrace for this process")?;
    let why = Command::new(program).args(words).exec();
    Err(why).with_context(|| format!("start {program}"))
}

/// Resumes a stopped process with its clock `ahead` seconds ahead. Must be called by the thread
/// that spawned the process.
pub fn resume(pid: u32, ahead: i64) -> anyhow::Result<()> {
    let raw = i32::try_from(pid)?;
    let id = rustix::process::Pid::from_raw(raw).context("invalid process ID")?;
    // NOWAIT leaves the exit status for the code that later waits for the process.
    let options = WaitIdOptions::EXITED | WaitIdOptions::STOPPED | WaitIdOptions::NOWAIT;
    let status =
        waitid(WaitId::Pid(id), options)?.context("waitid returned no status for the process")?;
    if status.exited() || status.killed() {
        return Ok(());
    }
    let moved = Vdso::open(&pid.to_string()).and_then(|vdso| vdso.patch(ahead));
    ptrace::detach(Pid::from_raw(raw), None).context("resume the process")?;
    moved
}

/// Shifts this process's clock. The process must still be single-threaded.
pub fn shift_self(ahead: i64) -> anyhow::Result<()> {
    Vdso::open("self")?.patch(ahead)
}

/// Sets a new offset for every visible process whose vDSO is patched, including forked children.
pub fn shift_all(ahead: i64) -> anyhow::Result<()> {
    for entry in std::fs::read_dir("/proc")?.flatten() {
        let name = entry.file_name();
        let number = |name: &&str| name.parse::<u32>().is_ok();
        let Some(pid) = name.to_str().filter(number) else {
            continue;
        };
        // Skip processes that have exited, and kernel threads, which have no vDSO.
        if let Ok(vdso) = Vdso::open(pid) {
            vdso.update_offset(ahead)?;
        }
    }
    Ok(())
}

/// The vDSO of a process.
struct Vdso {
    file: File,
    start: u64,
    image: Vec<u8>,
}

impl Vdso {
    fn open(pid: &str) -> anyhow::Result<Self> {
        let maps = std::fs::read_to_string(format!("/proc/{pid}/maps"))?;
        let line = maps.lines().find(|line| line.ends_with("[vdso]"));
        let range = line.and_then(|line| line.split(' ').next()?.split_once('-'));
        let (start, end) = range.context("the process has no vDSO")?;
        let (start, end) = (
            u64::from_str_radix(start, 16)?,
            u64::from_str_radix(end, 16)?,
        );
        let mut image = vec![0; usize::try_from(end - start)?];
        let mut file = File::options();
        let file = file
            .read(true)
            .write(true)
            .open(format!("/proc/{pid}/mem"))?;
        file.read_exact_at(&mut image, start)?;
        Ok(Self { file, start, image })
    }

    /// Returns the position for the replacement code. It overwrites the section header table, which
    /// is not read at run time.
    fn code_position(&self) -> anyhow::Result<usize> {
        let at = self
            .image
            .get(0x28..0x30)
            .context("the vDSO is not an ELF image")?;
        let at = u64::from_le_bytes(at.try_into()?).next_multiple_of(16);
        let place = usize::try_from(at)?;
        ensure!(
            place + CODE.len() <= self.image.len(),
            "the vDSO has no space for the replacement code"
        );
        Ok(place)
    }

    fn patch(&self, ahead: i64) -> anyhow::Result<()> {
        let place = self.code_position()?;
        let elf = ElfFile64::<Endianness>::parse(self.image.as_slice())?;
        for (name, part) in REPLACEMENTS {
            let symbol = elf.dynamic_symbols().find(|s| s.name() == Ok(name));
            let at = symbol.with_context(|| format!("the vDSO has no {name}"))?;
            let at = at.address();
            // A jmp whose displacement is relative to the end of the instruction.
            let displacement = i64::try_from(place + part)? - i64::try_from(at)? - 5;
            let displacement = i32::try_from(displacement)?.to_le_bytes();
            let jump = [&[0xe9], &displacement[..]].concat();
            self.file.write_all_at(&jump, self.start + at)?;
        }
        let code = [&CODE[..OFFSET_POSITION], &ahead.to_le_bytes()].concat();
        Ok(self.file.write_all_at(&code, self.start + place as u64)?)
    }

    fn update_offset(&self, ahead: i64) -> anyhow::Result<()> {
        let place = self.code_position()?;
        if self.image[place..].starts_with(&CODE[..OFFSET_POSITION]) {
            let at = self.start + (place + OFFSET_POSITION) as u64;
            self.file.write_all_at(&ahead.to_le_bytes(), at)?;
        }
        Ok(())
    }
}
