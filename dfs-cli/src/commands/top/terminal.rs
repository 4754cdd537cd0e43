//! The full-screen terminal: keys, signals and drawing. Dropping it restores the user's screen.

use super::page::Size;
use console::{Term, truncate_str};
use nix::sys::{
    signal::{SIGHUP, SIGINT, SIGQUIT, SIGSTOP, SIGTERM, SIGTSTP, SIGWINCH, Signal, raise},
    termios::{LocalFlags, SetArg, SpecialCharacterIndices, Termios, tcgetattr, tcsetattr},
};
use std::io::{self, IsTerminal, Read, Write, stdin, stdout};
use tokio::{signal::unix::signal, sync::mpsc};

/// Switches to the alternate screen, hides the cursor and stops line wrapping.
const ENTER: &str = "\x1b[?1049h\x1b[?25l\x1b[?7l";
/// Reverses [`ENTER`].
const LEAVE: &str = "\x1b[?7h\x1b[?25h\x1b[?1049l";
const HOME: &str = "\x1b[H";
const CLEAR_LINE: &str = "\x1b[K";

/// The last line of the screen.
const HINT: &str = "Press q to quit.";

/// The meaning of a key or signal.
#[derive(Clone, Copy)]
pub(super) enum Input {
    Quit,
    Suspend,
    Redraw,
}

const SIGNALS: [(Signal, Input); 6] = [
    (SIGINT, Input::Quit),
    (SIGQUIT, Input::Quit),
    (SIGTERM, Input::Quit),
    (SIGHUP, Input::Quit),
    (SIGTSTP, Input::Suspend),
    (SIGWINCH, Input::Redraw),
];

/// The terminal of standard input and output.
pub(super) struct Terminal {
    /// The settings to restore.
    original: Termios,
    inputs: mpsc::Receiver<Input>,
}

impl Terminal {
    /// Whether input and output are a terminal that can move its cursor.
    pub(super) fn is_present() -> bool {
        let capable = std::env::var_os("TERM").is_some_and(|name| name != "dumb");
        capable && stdin().is_terminal() && stdout().is_terminal()
    }

    /// Takes over the screen and the keyboard.
    pub(super) fn open() -> io::Result<Terminal> {
        let (sender, inputs) = mpsc::channel(1);
        for (number, input) in SIGNALS {
            let (mut signals, sender) = (signal((number as i32).into())?, sender.clone());
            tokio::spawn(async move {
                while signals.recv().await.is_some() && sender.send(input).await.is_ok() {}
            });
        }
        let original = tcgetattr(stdin())?;
        let terminal = Terminal { original, inputs };
        terminal.enter()?;
        std::thread::Builder::new().spawn(move || {
            // The end of the input also quits.
            let mut keys = stdin().lock().bytes().map_while(Result::ok);
            let _ = keys.find(|key| key.eq_ignore_ascii_case(&b'q'));
            let _ = sender.blocking_send(Input::Quit);
        })?;
        Ok(terminal)
    }

    /// Waits for a key or signal.
    pub(super) async fn input(&mut self) -> Input {
        self.inputs.recv().await.unwrap_or(Input::Quit)
    }

    /// The room above the hint.
    pub(super) fn size(&self) -> Size {
        let (rows, columns) = Term::stdout().size();
        Size {
            rows: usize::from(rows).saturating_sub(1),
            columns: columns.into(),
        }
    }

    /// Replaces the content of the screen with the part of `text` that fits.
    pub(super) fn draw(&self, text: &str, size: Size) -> io::Result<()> {
        let padded = text.lines().chain(std::iter::repeat(""));
        let lines = padded.take(size.rows).chain([HINT]);
        let fitted = |line| format!("{CLEAR_LINE}{}", truncate_str(line, size.columns, ""));
        let lines: Vec<String> = lines.map(fitted).collect();
        send(&format!("{HOME}{}", lines.join("\n")))
    }

    /// Returns the terminal to the shell, and stops the process until the shell continues it.
    pub(super) fn suspend(&self) -> io::Result<()> {
        self.leave()?;
        raise(SIGSTOP)?;
        self.enter()
    }

    fn enter(&self) -> io::Result<()> {
        let mut single_keys = self.original.clone();
        single_keys.local_flags -= LocalFlags::ICANON | LocalFlags::ECHO;
        single_keys.control_chars[SpecialCharacterIndices::VMIN as usize] = 1;
        tcsetattr(stdin(), SetArg::TCSANOW, &single_keys)?;
        send(ENTER)
    }

    fn leave(&self) -> io::Result<()> {
        tcsetattr(stdin(), SetArg::TCSANOW, &self.original)?;
        send(LEAVE)
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // After a hangup, no terminal is left to restore.
        let _ = self.leave();
    }
}

fn send(text: &str) -> io::Result<()> {
    stdout().write_all(text.as_bytes())?;
    stdout().flush()
}
