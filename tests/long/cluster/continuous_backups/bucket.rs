//! A small store with the interface of S3 or of Azure, on loopback. A test can make it refuse calls, or answer them wrongly.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

use parking_lot::Mutex;

use super::location::Location;

/// A status and a body.
pub(super) type Answer = (u16, Vec<u8>);

/// Receives `LIST` or the method of a call, and its key or prefix. An answer replaces the call.
type Fault = Arc<dyn Fn(&str, &str) -> Option<Answer> + Send + Sync>;

pub(super) fn error(status: u16, code: &str) -> Answer {
    (status, format!("<Error><Code>{code}</Code></Error>").into())
}

pub(super) fn empty_listing() -> Answer {
    (200, "<ListBucketResult></ListBucketResult>".into())
}

pub(super) struct Bucket {
    pub(super) location: Location,
    state: Arc<State>,
}

#[derive(Default)]
struct State {
    objects: Mutex<BTreeMap<String, Vec<u8>>>,
    /// As in an Azure account with a hierarchical namespace, a directory outlasts its files. S3 does not list them.
    directories: Mutex<BTreeSet<String>>,
    fault: Mutex<Option<Fault>>,
}

impl Bucket {
    pub(super) fn start() -> Bucket {
        Bucket::start_for("s3://bucket/backups")
    }

    pub(super) fn start_for(location: &str) -> Bucket {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let state = Arc::<State>::default();
        let served = state.clone();
        std::thread::spawn(move || {
            for connection in listener.incoming().flatten() {
                let state = served.clone();
                std::thread::spawn(move || state.serve(&connection));
            }
        });
        let variables = [
            ("AWS_ENDPOINT_URL", &*endpoint),
            ("AWS_ALLOW_HTTP", "true"),
            ("AWS_ACCESS_KEY_ID", "test"),
            ("AWS_SECRET_ACCESS_KEY", "test"),
            ("AZURE_STORAGE_ENDPOINT", &*endpoint),
            ("AZURE_ALLOW_HTTP", "true"),
            ("AZURE_STORAGE_ACCOUNT_NAME", "test"),
            ("AZURE_STORAGE_ACCOUNT_KEY", "dGVzdA=="),
        ];
        let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        Bucket { location: Location { text: location.into(), variables }, state }
    }

    pub(super) fn fail(
        &self,
        fault: impl Fn(&str, &str) -> Option<Answer> + Send + Sync + 'static,
    ) {
        *self.state.fault.lock() = Some(Arc::new(fault));
    }

    pub(super) fn heal(&self) {
        *self.state.fault.lock() = None;
    }

    pub(super) fn directories(&self) -> BTreeSet<String> {
        self.state.directories.lock().clone()
    }

    /// The keys that contain a text.
    pub(super) fn keys(&self, part: &str) -> BTreeSet<String> {
        self.state.objects.lock().keys().filter(|key| key.contains(part)).cloned().collect()
    }
}

impl State {
    fn serve(&self, mut connection: &TcpStream) -> io::Result<()> {
        connection.set_nodelay(true)?;
        let mut reader = BufReader::new(connection);
        loop {
            let lines = (&mut reader).lines().map_while(Result::ok);
            let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
            let Some(request) = head.first() else { return Ok(()) };
            let header = |name| head.iter().find_map(|line| line.strip_prefix(name));
            let mut body = vec![0; header("content-length: ").map_or(0, |it| it.parse().unwrap())];
            reader.read_exact(&mut body)?;

            let (mut status, mut body) =
                self.answer(request, header("if-none-match: ").is_some(), body);
            let mut headers =
                "ETag: \"1\"\r\nLast-Modified: Fri, 01 Jan 2027 00:00:00 GMT\r\n".to_owned();
            if status == 202 {
                headers += "Content-Type: multipart/mixed; boundary=next\r\n";
            }
            if let Some(last) = header("range: bytes=0-").filter(|_| status == 200) {
                let size = body.len();
                body.truncate(last.parse::<usize>().unwrap() + 1);
                headers += &format!("Content-Range: bytes 0-{}/{size}\r\n", body.len() - 1);
                status = 206;
            }
            let head =
                format!("HTTP/1.1 {status} -\r\n{headers}Content-Length: {}\r\n\r\n", body.len());
            connection.write_all(&[head.into_bytes(), body].concat())?;
        }
    }

    fn answer(&self, request: &str, must_be_new: bool, body: Vec<u8>) -> Answer {
        let words: Vec<_> = request.split(' ').collect();
        let target = words[1].replace("%2F", "/");
        if target.contains("comp=batch") {
            return self.delete_blobs(&String::from_utf8(body).unwrap().replace("%2F", "/"));
        }
        let (method, key) = match target.split(['?', '&']).find_map(|it| it.strip_prefix("prefix="))
        {
            Some(prefix) => ("LIST", prefix),
            None => (words[0], target.strip_prefix("/bucket/").unwrap()),
        };
        let fault = self.fault.lock().clone();
        if let Some(answer) = fault.and_then(|fault| fault(method, key)) {
            return answer;
        }
        let mut objects = self.objects.lock();
        match method {
            "LIST" if target.contains("comp=list") => {
                let directories = self.directories.lock();
                (
                    200,
                    blob_listing(&objects, &directories, key, target.contains("delimiter=")).into(),
                )
            }
            "LIST" => (200, listing(&objects, key, target.contains("delimiter=")).into()),
            "GET" => {
                objects.get(key).map_or_else(|| error(404, "NoSuchKey"), |it| (200, it.clone()))
            }
            "PUT" if must_be_new && objects.contains_key(key) => error(412, "PreconditionFailed"),
            "PUT" => {
                objects.insert(key.to_owned(), body);
                self.directories.lock().insert(key.rsplit_once('/').unwrap().0.to_owned());
                (200, Vec::new())
            }
            "DELETE" => {
                objects.remove(key);
                (204, Vec::new())
            }
            _ => error(400, "NotImplemented"),
        }
    }

    fn delete_blobs(&self, requests: &str) -> Answer {
        let mut objects = self.objects.lock();
        let mut text = String::new();
        let targets = requests.lines().filter_map(|line| line.strip_prefix("DELETE /bucket/"));
        for (number, key) in targets.filter_map(|target| target.split(' ').next()).enumerate() {
            let status = if objects.keys().any(|it| it.starts_with(&format!("{key}/"))) {
                409
            } else if objects.remove(key).is_some() || self.directories.lock().remove(key) {
                202
            } else {
                404
            };
            text += &format!(
                "--next\r\nContent-Type: application/http\r\nContent-ID: {number}\r\n\r\nHTTP/1.1 {status} -\r\nServer: test\r\n\r\n\r\n"
            );
        }
        (202, (text + "--next--\r\n").into())
    }
}

fn blob_listing(
    objects: &BTreeMap<String, Vec<u8>>,
    directories: &BTreeSet<String>,
    prefix: &str,
    has_directories: bool,
) -> String {
    let mut entries = String::new();
    for name in directories.iter().filter(|name| has_directories && name.starts_with(prefix)) {
        entries += &format!("<BlobPrefix><Name>{name}/</Name></BlobPrefix>");
    }
    for (key, content) in objects {
        if key.strip_prefix(prefix).is_some_and(|rest| !has_directories || !rest.contains('/')) {
            entries += &format!(
                "<Blob><Name>{key}</Name><Properties><Last-Modified>Fri, 01 Jan 2027 00:00:00 GMT</Last-Modified>\
                 <Content-Type>text/plain</Content-Type><Content-Length>{}</Content-Length></Properties></Blob>",
                content.len()
            );
        }
    }
    format!(
        "<EnumerationResults><Prefix>{prefix}</Prefix><Blobs>{entries}</Blobs></EnumerationResults>"
    )
}

fn listing(objects: &BTreeMap<String, Vec<u8>>, prefix: &str, has_directories: bool) -> String {
    let mut entries = BTreeSet::new();
    for (key, content) in objects {
        let Some(rest) = key.strip_prefix(prefix) else { continue };
        entries.insert(match rest.split_once('/') {
            Some((directory, _)) if has_directories => {
                format!("<CommonPrefixes><Prefix>{prefix}{directory}/</Prefix></CommonPrefixes>")
            }
            _ => format!(
                "<Contents><Key>{key}</Key><Size>{}</Size><LastModified>2027-01-01T00:00:00Z</LastModified></Contents>",
                content.len()
            ),
        });
    }
    format!("<ListBucketResult>{}</ListBucketResult>", String::from_iter(entries))
}
