//! Checks each page of a listing. object_store reads any XML as an empty page, ignores `IsTruncated`, and fails on a
//! name that it can't represent. A listing that ends early would make a restore stop early.

use anyhow::{Context, bail, ensure};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use encoding_rs::UTF_8;
use http::Method;
use object_store::client::HttpRequest;
use object_store::path::Path;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use quick_xml::Reader;
use quick_xml::events::Event;
use std::ops::Range;

/// The prefix of the continuation tokens that we make up when a store sends none. The rest of such a token encodes the
/// last name on the page.
const OWN_TOKEN: &str = "quorate-after-";
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');
const NOT_A_LISTING: &str = "the reply to a listing is not a complete listing: check the endpoint, and any gateway in front of it";

/// The request for one page.
#[derive(Default)]
pub(super) struct Page {
    pub(super) is_azure: bool,
    pub(super) token: Option<String>,
    pub(super) after: Option<String>,
}

struct Element<'t> {
    name: String,
    depth: usize,
    /// Its place in the document, with both tags.
    span: Range<usize>,
    inside: &'t str,
}

fn parameter(request: &HttpRequest, name: &str) -> Option<String> {
    let mut pairs = request.uri().query()?.split('&');
    let value = pairs.find_map(|it| it.strip_prefix(name)?.strip_prefix('='))?;
    let value = value.replace('+', " ");
    Some(percent_decode_str(&value).decode_utf8_lossy().into_owned())
}

/// Turns a token that was made here into `start-after`. Returns whether the request changed.
pub(super) fn resolve_own_token(request: &mut HttpRequest) -> anyhow::Result<bool> {
    let token = parameter(request, "continuation-token").unwrap_or_default();
    let Some(name) = token.strip_prefix(OWN_TOKEN) else {
        return Ok(false);
    };
    let name = String::from_utf8(BASE64_URL_SAFE_NO_PAD.decode(name)?)?;
    let url = request.uri().to_string();
    let (base, query) = url.split_once('?').unwrap_or((&url, ""));
    let is_kept =
        |it: &&str| !it.starts_with("continuation-token=") && !it.starts_with("start-after=");
    let kept = Vec::from_iter(query.split('&').filter(is_kept)).join("&");
    let name = utf8_percent_encode(&name, ESCAPED);
    *request.uri_mut() = format!("{base}?{kept}&start-after={name}").parse()?;
    Ok(true)
}

impl Page {
    /// Returns `None` if the request is not for a listing.
    pub(super) fn of(request: &HttpRequest) -> Option<Self> {
        let is_azure = parameter(request, "comp").is_some_and(|it| it == "list");
        let is_listing = is_azure || parameter(request, "list-type").is_some();
        (is_listing && request.method() == Method::GET).then(|| Self {
            is_azure,
            token: parameter(
                request,
                if is_azure {
                    "marker"
                } else {
                    "continuation-token"
                },
            ),
            after: parameter(request, "start-after"),
        })
    }

    /// Returns the page without the names that object_store can't represent, and with a continuation token if more
    /// pages follow.
    pub(super) fn checked(&self, body: &[u8]) -> anyhow::Result<String> {
        let text = UTF_8.decode(body).0;
        let text: &str = &text;
        let elements = elements(text).context(NOT_A_LISTING)?;
        let child = |name: &str| elements.iter().find(|it| it.depth == 1 && it.name == name);
        let root = elements.last().context(NOT_A_LISTING)?;
        let is_listing = match self.is_azure {
            true => root.name == "EnumerationResults" && child("Blobs").is_some(),
            false => root.name.starts_with("ListBucket") || root.name.starts_with("ListObjects"),
        };
        ensure!(is_listing && child("Error").is_none(), NOT_A_LISTING);

        let (mut removed, mut keys, mut directories) = (Vec::new(), Vec::new(), Vec::new());
        for (entry, name) in self.entries(&elements)? {
            let is_directory = ["CommonPrefixes", "BlobPrefix"].contains(&entry.name.as_str());
            if !name.as_ref().is_some_and(|it| is_usable(it, is_directory)) {
                removed.push(entry.span.clone());
            }
            match is_directory {
                // To continue after a directory, skip every name inside it.
                true => directories.extend(name.map(|it| format!("{it}{}", char::MAX))),
                false => keys.extend(name),
            }
        }

        let token = child(if self.is_azure {
            "NextMarker"
        } else {
            "NextContinuationToken"
        });
        let mut added = String::new();
        match token
            .and_then(Element::text)
            .filter(|it| !it.trim().is_empty())
        {
            Some(next) => ensure!(
                self.token.as_ref() != Some(&next),
                "the store repeats a page of a listing instead of continuing it"
            ),
            None => {
                removed.extend(token.map(|it| it.span.clone()));
                let flag = child("IsTruncated")
                    .and_then(Element::text)
                    .unwrap_or_default();
                if !["", "false", "0"].contains(&flag.trim().to_ascii_lowercase().as_str()) {
                    let last = BASE64_URL_SAFE_NO_PAD.encode(self.last_name(&keys, &directories)?);
                    added =
                        format!("<NextContinuationToken>{OWN_TOKEN}{last}</NextContinuationToken>");
                }
            }
        }
        rewritten(text, root, removed, &added).context(NOT_A_LISTING)
    }

    /// The objects and directories, each with its name if that can be decoded.
    fn entries<'e, 't>(
        &self,
        elements: &'e [Element<'t>],
    ) -> anyhow::Result<Vec<(&'e Element<'t>, Option<String>)>> {
        let depth = if self.is_azure { 2 } else { 1 };
        let (mut entries, mut name) = (Vec::new(), None);
        for element in elements {
            match element.name.as_str() {
                "Key" | "Prefix" | "Name" if element.depth == depth + 1 => {
                    name = Some(element.text());
                }
                "Contents" | "CommonPrefixes" | "Blob" | "BlobPrefix" if element.depth == depth => {
                    entries.push((element, name.take().context(NOT_A_LISTING)?));
                }
                _ if element.depth <= depth => name = None,
                _ => {}
            }
        }
        Ok(entries)
    }

    /// The name to continue after. Fails unless the store lists in order, because continuing could otherwise skip
    /// names.
    fn last_name<'n>(
        &self,
        keys: &'n [String],
        directories: &'n [String],
    ) -> anyhow::Result<&'n str> {
        let is_ordered = !self.is_azure && keys.is_sorted() && directories.is_sorted();
        match keys.last().max(directories.last()) {
            Some(last) if is_ordered && Some(last) > self.after.as_ref() => Ok(last),
            _ => bail!(
                "the store truncated a listing without a continuation token, and cannot continue after its last name"
            ),
        }
    }
}

/// Whether object_store reads the name as it is. The archive writes no other names.
fn is_usable(name: &str, is_directory: bool) -> bool {
    let name = name
        .strip_suffix('/')
        .filter(|_| is_directory)
        .unwrap_or(name);
    !name.is_empty() && Path::parse(name).is_ok_and(|it| it.as_ref() == name)
}

impl Element<'_> {
    fn text(&self) -> Option<String> {
        let literal = self.inside.strip_prefix("<![CDATA[");
        match literal.and_then(|it| it.strip_suffix("]]>")) {
            Some(literal) => Some(literal.to_owned()),
            None => Some(quick_xml::escape::unescape(self.inside).ok()?.into_owned()),
        }
    }
}

/// The elements in the order in which they end, so the root is last. Returns `None` unless the text is one
/// complete document.
fn elements(text: &str) -> Option<Vec<Element<'_>>> {
    let mut reader = Reader::from_str(text);
    let (mut found, mut open, mut roots) = (Vec::new(), Vec::new(), 0);
    loop {
        let before = usize::try_from(reader.buffer_position()).ok()?;
        let event = reader.read_event().ok()?;
        let after = usize::try_from(reader.buffer_position()).ok()?;
        let (name, start, inside) = match &event {
            Event::Start(_) => {
                open.push((before, after));
                continue;
            }
            Event::End(tag) => {
                let (start, inside) = open.pop()?;
                (tag.local_name(), start, text.get(inside..before)?)
            }
            Event::Empty(tag) => (tag.local_name(), before, ""),
            Event::Eof => return (open.is_empty() && roots == 1).then_some(found),
            _ => continue,
        };
        roots += usize::from(open.is_empty());
        found.push(Element {
            name: name.as_ref().to_owned(),
            depth: open.len(),
            span: start..after,
            inside,
        });
    }
}

/// The root element without the `removed` parts, and with `added` as its last child.
fn rewritten(
    text: &str,
    root: &Element<'_>,
    mut removed: Vec<Range<usize>>,
    added: &str,
) -> Option<String> {
    removed.sort_by_key(|it| it.start);
    let (mut page, mut at) = (String::new(), root.span.start);
    for span in removed {
        page.push_str(text.get(at..span.start)?);
        at = span.end;
    }
    page.push_str(text.get(at..root.span.end)?);
    page.insert_str(page.rfind('<')?, added);
    Some(page)
}
