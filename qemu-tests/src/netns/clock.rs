//! Shifts the clocks of machines and of the operator's commands. Programs read the time through the
//! vDSO, which is mapped into their own memory, so this module patches the vDSO to add an offset. The
//! effect resembles a suspend: the wall clock and the boot time advance, but no monotonic deadline
//! expires. File timestamps still use the host's time. The program `shift-clock` patches each new process.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use object::read::elf::ElfFile64;
use object::{Endianness, Object, ObjectSymbol};

use crate::command::harness_program;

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

/// A cluster's clock. The default is the host's clock, which cannot be shifted.
#[derive(Debug, Clone, Default)]
pub struct Clock(Option<ShiftedClock>);

#[derive(Debug, Clone)]
struct ShiftedClock {
    program: PathBuf,
    /// The file with the number of seconds that the clock is ahead of the host's.
    offset_file: PathBuf,
}

impl Clock {
    /// Creates a clock that has the host's time, and keeps its offset in the directory `home`.
    pub(super) fn shiftable(home: &Path) -> anyhow::Result<Self> {
        let offset_file = home.join("clock-offset");
        crate::put(&offset_file, "0")?;
        Ok(Self(Some(ShiftedClock {
            program: harness_program("shift-clock")?,
            offset_file,
        })))
    }

    /// Returns the command prefix that runs a program and its descendants with this clock.
    pub(super) fn prefix(&self) -> Vec<String> {
        let paths = self.0.iter().flat_map(|c| [&c.program, &c.offset_file]);
        paths.map(|path| path.display().to_string()).collect()
    }

    /// Advances the clock for programs that start from now on, and returns the new offset.
    pub(super) fn advance(&self, seconds: i64) -> anyhow::Result<i64> {
        let clock = self.0.as_ref().context("clock shifting is not enabled")?;
        let offset = read_offset(&clock.offset_file)? + seconds;
        let next = clock.offset_file.with_extension("next");
        crate::put(&next, &offset.to_string())?;
        std::fs::rename(next, &clock.offset_file)?;
        Ok(offset)
    }
}

fn read_offset(file: &Path) -> anyhow::Result<i64> {
    Ok(std::fs::read_to_string(file)?.parse()?)
}

/// Shifts the clock of a process that is stopped before its first instruction.
pub fn shift_new_process(pid: i32, offset_file: &Path) -> anyhow::Result<()> {
    Vdso::open(&Path::new("/proc").join(pid.to_string()))?.patch(read_offset(offset_file)?)
}

/// Sets a new offset for all processes of a machine, which share the user namespace of its PID 1.
pub(super) fn shift_machine(init_pid: u32, offset: i64) -> anyhow::Result<()> {
    let namespace = std::fs::read_link(format!("/proc/{init_pid}/ns/user"))?;
    for process in std::fs::read_dir("/proc")?.flatten().map(|e| e.path()) {
        if std::fs::read_link(process.join("ns/user")).is_ok_and(|own| own == namespace) {
            let shifted = Vdso::open(&process).and_then(|vdso| vdso.update_offset(offset));
            // A process may exit at any time.
            if process.join("exe").exists() && shifted.is_err() {
                Vdso::open(&process)?.update_offset(offset)?;
            }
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
    fn open(process: &Path) -> anyhow::Result<Self> {
        let maps = std::fs::read_to_string(process.join("maps"))?;
        let line = maps.lines().find(|line| line.ends_with("[vdso]"));
        let range = line.and_then(|line| line.split(' ').next()?.split_once('-'));
        let (start, end) = range.context("the process has no vDSO")?;
        let (start, end) = (
            u64::from_str_radix(start, 16)?,
            u64::from_str_radix(end, 16)?,
        );
        let mut image = vec![0; usize::try_from(end - start)?];
        let mut file = File::options();
        let file = file.read(true).write(true).open(process.join("mem"))?;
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
