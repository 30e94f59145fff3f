//! Tests that a machine that cannot boot prints the reason on every console. A server has at least
//! two: the screen and the serial port.

use qemu_tests::{Image, Machine, Spec, Workshop};

#[test]
fn why_a_machine_does_not_start_is_on_every_console() -> anyhow::Result<()> {
    let (image, shop) = (Image::from_env()?, Workshop::new("no-usr")?);
    let spec = Spec {
        name: "cp1".to_owned(),
        // This makes the screen the primary (last) console, and the serial port a secondary one.
        append: "console=tty0 usrhash=none".to_owned(),
        ..Spec::default()
    };
    let mut machine = Machine::boot(&image, &shop, &spec)?;
    machine.console("initrd: usrhash= is missing or malformed", 60)?;
    machine.ended(60)?;
    shop.done();
    Ok(())
}
