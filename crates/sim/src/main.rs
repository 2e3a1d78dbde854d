//! The simulator's program.

fn main() -> std::process::ExitCode {
    hearsay_sim::commands::main()
}
