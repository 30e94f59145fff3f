//! Tests that a machine that cannot boot prints the reason on every console. A server has at least
//! two: the screen and the serial port.

use qemu_tests::{Image, Machine, Spec, TestDir};

#[test]
fn boot_failure_reason_is_printed_on_every_console() -> anyhow::Result<()> {
    let (image, test_dir) = (Image::from_env()?, TestDir::new("no-usr")?);
    let spec = Spec {
        name: "cp1".to_owned(),
        // This makes the screen the primary (last) console, and the serial port a secondary one.
        append: "console=tty0 usrhash=none".to_owned(),
        ..Spec::default()
    };
    let mut machine = Machine::boot(&image, &test_dir, &spec)?;
    machine.console("initrd: usrhash= is missing or malformed", 60)?;
    machine.wait_for_exit(60)?;
    test_dir.done();
    Ok(())
}
