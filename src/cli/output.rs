//! The print macros of the command line.
//!
//! They shadow those of the standard library in all of `cli`, and [escape](crate::log::escape) every control character but
//! the line feed. So no key name, node name or error of a server can send commands to the terminal. Text that could contain
//! a line feed, and text that bypasses these macros, needs [`escape::line`](crate::log::escape::line).

macro_rules! print {
    ($($argument:tt)+) => {
        std::print!("{}", $crate::log::escape::lines(&format!($($argument)+)))
    };
}

macro_rules! println {
    ($($argument:tt)+) => {
        std::println!("{}", $crate::log::escape::lines(&format!($($argument)+)))
    };
}

macro_rules! eprintln {
    ($($argument:tt)+) => {
        std::eprintln!("{}", $crate::log::escape::lines(&format!($($argument)+)))
    };
}
