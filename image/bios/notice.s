# The boot code that a legacy BIOS runs. It prints that UEFI is required, on the screen and on the first serial port, and halts.
# UEFI firmware never runs it. It must fit in the 440 bytes before the disk ID and the protective partition table.

        .code16
        .set LOAD_ADDRESS, 0x7c00
        .set COM1, 0x3f8

        .macro set_uart register, value
        mov $COM1 + \register, %dx
        mov $\value, %al
        out %al, %dx
        .endm

start:
        # A BIOS enters at 0000:7c00 or at 07c0:0000. All jumps are relative, so only the data segment and the stack need setting.
        cli
        xor %ax, %ax
        mov %ax, %ds
        mov %ax, %ss
        mov $LOAD_ADDRESS, %sp
        sti
        cld

        # The screen gets the whole message first. A BIOS that copies the screen to the serial port would otherwise double each letter.
        mov $LOAD_ADDRESS + (message - start), %si
screen:
        lodsb
        test %al, %al
        jz serial
        mov $0x0e, %ah          # teletype output
        mov $0x0007, %bx        # page 0, light grey
        int $0x10
        jmp screen

        # The BIOS's serial service stops at 9600 baud, so program the UART directly, with the settings of the kernel's console.
serial:
        set_uart 3, 0x80        # select the divisor registers
        set_uart 0, 1           # 115200 baud
        set_uart 1, 0
        set_uart 3, 0x03        # 8 data bits, no parity, 1 stop bit
        set_uart 4, 0x03        # DTR and RTS
        mov $LOAD_ADDRESS + (message - start), %si
next_byte:
        # Wait until the transmitter is empty, but at most 65536 reads, because the port may not exist.
        mov $COM1 + 5, %dx
        xor %cx, %cx
busy:
        in %dx, %al
        test $0x20, %al
        loopz busy
        lodsb
        test %al, %al
        jz halt
        mov $COM1, %dx
        out %al, %dx
        jmp next_byte

        # Interrupts stay enabled, so Ctrl+Alt+Del restarts the machine.
halt:
        hlt
        jmp halt

message:
        .ascii "\r\nmachined requires UEFI, but this machine booted in legacy BIOS mode.\r\n"
        .asciz "Enable UEFI in the firmware or VM settings, then restart the machine.\r\n"

        # Pads with zeros. The assembler fails here if the code is too long.
        .org 440
