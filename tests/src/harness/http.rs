//! A minimal HTTP/1.1 client: one request and its response, or a stream whose responses are read while it is
//! sent. Also a minimal server.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use serde_json::Value;

use super::Tested;

/// How long a response may take.
const RESPONSE_DEADLINE: Duration = Duration::from_mins(1);
/// How long the server waits for a client that is suspended in the middle of a request.
const REQUEST_DEADLINE: Duration = Duration::from_secs(10);

/// A response.
#[derive(Debug)]
pub struct Response {
    pub status: u16,
    /// Names in lower case.
    pub headers: Vec<(String, String)>,
    pub body: String,
}

impl Response {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// The body as JSON.
    ///
    /// Errors: it is not JSON.
    pub fn json(&self) -> Tested<Value> {
        let parsed = serde_json::from_str(&self.body);
        Ok(parsed.map_err(|error| format!("{} {}: {error}", self.status, self.body))?)
    }
}

/// Sends a request to `address` and reads the response. `Host` is the address, unless `headers` contains one.
pub fn request(
    address: &str,
    line: &str,
    headers: &[(&str, &str)],
    body: impl AsRef<[u8]>,
) -> Tested<Response> {
    let body = body.as_ref();
    let length = body.len().to_string();
    let headers = [headers, &[("content-length", length.as_str())]].concat();
    let mut stream = Stream::open(address, line, &headers)?;
    // A server that rejects a request need not read it.
    let _ = stream.writer.write_all(body);
    stream.response()
}

/// A request in progress.
#[derive(Debug)]
pub struct Stream {
    pub writer: TcpStream,
    reader: BufReader<TcpStream>,
}

impl Stream {
    /// Sends the start of a request: `POST /path` and the headers.
    pub fn open(address: &str, line: &str, headers: &[(&str, &str)]) -> Tested<Self> {
        let mut writer = TcpStream::connect(address)?;
        writer.set_read_timeout(Some(RESPONSE_DEADLINE))?;
        let mut head = format!("{line} HTTP/1.1\r\nconnection: close\r\n");
        let is_host = |(name, _): &(&str, &str)| *name == "host";
        let host = [("host", address)];
        for (name, value) in headers.iter().chain(&host[usize::from(headers.iter().any(is_host))..])
        {
            head.extend([name, ": ", value, "\r\n"]);
        }
        writer.write_all((head + "\r\n").as_bytes())?;
        let reader = BufReader::new(writer.try_clone()?);
        Ok(Self { writer, reader })
    }

    /// Sends a chunk of the body; an empty one ends it.
    pub fn send(&mut self, piece: &str) -> Tested {
        Ok(write!(self.writer, "{:x}\r\n{piece}\r\n", piece.len())?)
    }

    /// The status and the headers of the response.
    pub fn head(&mut self) -> Tested<(u16, Vec<(String, String)>)> {
        let status = self.line()?;
        let status = status.split(' ').nth(1).and_then(|status| status.parse().ok());
        let mut headers = Vec::new();
        loop {
            let line = self.line()?;
            let Some((name, value)) = line.split_once(": ") else { break };
            headers.push((name.to_lowercase(), value.to_owned()));
        }
        Ok((status.ok_or("no status line")?, headers))
    }

    /// The next chunk of the response; empty at its end.
    pub fn piece(&mut self) -> Tested<String> {
        let length = usize::from_str_radix(&self.line()?, 16)?;
        let mut piece = vec![0; length + 2];
        self.reader.read_exact(&mut piece)?;
        piece.truncate(length);
        Ok(String::from_utf8(piece)?)
    }

    /// The whole response.
    pub fn response(mut self) -> Tested<Response> {
        let (status, headers) = self.head()?;
        let mut response = Response { status, headers, body: String::new() };
        if response.header("transfer-encoding") == Some("chunked") {
            loop {
                let piece = self.piece()?;
                if piece.is_empty() {
                    return Ok(response);
                }
                response.body += &piece;
            }
        }
        self.reader.read_to_string(&mut response.body)?;
        Ok(response)
    }

    fn line(&mut self) -> Tested<String> {
        let mut line = String::new();
        self.reader.read_line(&mut line)?;
        Ok(line.trim_end().to_owned())
    }
}

/// A request that a server got: its first line and its body.
pub type Message = (String, Vec<u8>);

/// Starts a server that accepts every request. Returns its URL, and what it gets.
pub fn server() -> Tested<(String, Receiver<Message>)> {
    server_with(|_| (200, String::new()))
}

/// The same with the status and the body that `respond` gives for the body of a request.
pub fn server_with(respond: fn(&[u8]) -> (u16, String)) -> Tested<(String, Receiver<Message>)> {
    let (sender, receiver) = mpsc::channel();
    let url = serve(move |message| {
        let response = respond(&message.1);
        sender.send(message).ok().map(|()| response)
    })?;
    Ok((url, receiver))
}

/// Starts a server that handles one request at a time, and returns its URL. `respond` returns the status and
/// the body, or `None` to end the server.
pub fn serve(
    mut respond: impl FnMut(Message) -> Option<(u16, String)> + Send + 'static,
) -> Tested<String> {
    serve_with_headers(move |message, _| respond(message))
}

/// Like [`serve`], and `respond` also gets the lines of the headers.
pub fn serve_with_headers(
    mut respond: impl FnMut(Message, &str) -> Option<(u16, String)> + Send + 'static,
) -> Tested<String> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let url = format!("http://{}", listener.local_addr()?);
    std::thread::spawn(move || {
        for mut socket in listener.incoming().flatten() {
            // A client may be killed at any time.
            let Ok((message, headers)) = receive(&socket) else { continue };
            let Some((status, body)) = respond(message, &headers) else { return };
            let head = format!("HTTP/1.1 {status} Status\r\ncontent-length: {}", body.len());
            let _ =
                socket.write_all(format!("{head}\r\nconnection: close\r\n\r\n{body}").as_bytes());
        }
    });
    Ok(url)
}

fn receive(socket: &TcpStream) -> Tested<(Message, String)> {
    socket.set_read_timeout(Some(REQUEST_DEADLINE))?;
    let mut reader = BufReader::new(socket);
    let mut length = 0;
    let mut first = String::new();
    let mut line = String::new();
    let mut headers = String::new();
    reader.read_line(&mut first)?;
    while line != "\r\n" {
        line.clear();
        if reader.read_line(&mut line)? == 0 {
            return Err("the request is incomplete".into());
        }
        if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length:") {
            length = value.trim().parse()?;
        }
        headers.push_str(&line);
    }
    let mut body = vec![0; length];
    reader.read_exact(&mut body)?;
    Ok(((first, body), headers))
}
