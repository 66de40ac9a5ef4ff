//! The TLS state of one connection. Between calls, rustls buffers only incomplete input: a record (18 KiB) or a
//! handshake message (64 KiB).

use std::io::{self, BufRead, IoSlice, Write};

use rustls::{CertificateError, Connection, Error, HandshakeKind, InvalidMessage, SupportedCipherSuite};

use super::certificate::Certificate;
use crate::base::swarm::threshold;
use crate::runtime::{Progress, Transport};

const MAX_RECORD_BYTES: usize = 16 << 10;
/// TLS 1.2 cannot change its keys, and rustls breaks the connection off after 2^24 records under AES-GCM. The last eighth
/// is left for the replies that are due when the connection is found to be worn out.
const MAX_TLS12_RECORDS: usize = 7 << 21;

pub(super) struct Stream {
    connection: Connection,
    /// The error from a failed encryption. A close notification has been sent, and the next receive returns this error.
    send_error: Option<io::Error>,
    sent_records: usize,
}

impl Stream {
    pub(super) fn new(mut connection: Connection) -> Stream {
        // rustls needs no buffer limit, because the caller limits the size of each send and the encrypted records are
        // taken out immediately.
        connection.set_buffer_limit(None);
        Stream { connection, send_error: None, sent_records: 0 }
    }

    fn decrypt(&mut self, mut wire: &[u8], plain: &mut Vec<u8>) -> io::Result<Progress> {
        while !wire.is_empty() {
            let was_handshaking = self.connection.is_handshaking();
            self.connection.read_tls(&mut wire)?;
            let state = self.connection.process_new_packets().map_err(|error| self.fail(error))?;
            if was_handshaking {
                self.reject_expired_resumption()?;
            }
            let end = plain.len() + state.plaintext_bytes_to_read();
            let mut reader = self.connection.reader();
            while plain.len() < end {
                let chunk = reader.fill_buf()?;
                let len = chunk.len();
                plain.extend_from_slice(chunk);
                reader.consume(len);
            }
            if state.peer_has_closed() {
                return match self.connection.is_handshaking() {
                    true => Err(io::ErrorKind::UnexpectedEof.into()),
                    false => Ok(Progress::Ended),
                };
            }
        }
        Ok(if self.connection.is_handshaking() { Progress::Handshake } else { Progress::Open })
    }

    /// Rejects a resumed session whose certificate has expired. Each resumption issues a new session ticket, so a
    /// client could otherwise keep connecting after its certificate has expired.
    fn reject_expired_resumption(&mut self) -> io::Result<()> {
        if self.connection.handshake_kind() == Some(HandshakeKind::Resumed)
            && let Some(certificate) = self.peer_certificate().and_then(Certificate::parse)
            && certificate.has_expired()
        {
            return Err(self.fail(CertificateError::Expired.into()));
        }
        Ok(())
    }

    /// Converts a fatal TLS error, adding a hint for the operator.
    fn fail(&mut self, error: Error) -> io::Error {
        let hint = match error {
            Error::InvalidMessage(InvalidMessage::InvalidContentType) if self.connection.is_handshaking() => {
                // Discard the TLS alert, which a plaintext peer would mistake for a reply.
                self.take_records(&mut Vec::new());
                match self.connection {
                    Connection::Server(_) => " (plain text on a TLS port: turn TLS on in the client, or use 'port')",
                    Connection::Client(_) => " (the peer answers in plain text: connect to its 'tls-port')",
                }
            }
            Error::NoCertificatesPresented => " ('tls-auth-clients yes' requires one)",
            Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
                " (not signed by a valid authority of 'tls-ca-cert-file' or 'tls-ca-cert-dir')"
            }
            Error::PeerIncompatible(_) => " (see 'tls-protocols', 'tls-ciphers' and 'tls-ciphersuites')",
            _ => "",
        };
        io::Error::new(io::ErrorKind::InvalidData, format!("{error}{hint}"))
    }

    fn take_records(&mut self, wire: &mut Vec<u8>) {
        while self.connection.wants_write() {
            self.connection.write_tls(wire).expect("writing to a vector does not fail");
        }
    }
}

impl Transport for Stream {
    fn receive(&mut self, wire: &[u8], plain: &mut Vec<u8>, answer: &mut Vec<u8>) -> io::Result<Progress> {
        if let Some(error) = self.send_error.take() {
            return Err(error);
        }
        let progress = self.decrypt(wire, plain);
        self.take_records(answer);
        progress
    }

    fn send(&mut self, plain: &[IoSlice<'_>], wire: &mut Vec<u8>) {
        let len: usize = plain.iter().map(|piece| piece.len()).sum();
        self.sent_records += len.div_ceil(MAX_RECORD_BYTES);
        match self.connection.writer().write_vectored(plain) {
            Ok(written) if written == len => {}
            failed => {
                self.send_error = Some(failed.err().unwrap_or_else(|| self.fail(Error::EncryptError)));
                self.connection.send_close_notify();
            }
        }
        self.take_records(wire);
    }

    fn end(&mut self, wire: &mut Vec<u8>) {
        self.connection.send_close_notify();
        self.take_records(wire);
    }

    fn is_worn_out(&self) -> bool {
        let Some(SupportedCipherSuite::Tls12(suite)) = self.connection.negotiated_cipher_suite() else { return false };
        suite.common.confidentiality_limit < u64::MAX && self.sent_records >= threshold!(MAX_TLS12_RECORDS)
    }

    fn is_greeting(&self, wire: &[u8]) -> bool {
        crate::net::tls::is_client_hello(wire)
    }

    fn peer_certificate(&self) -> Option<&[u8]> {
        Some(self.connection.peer_certificates()?.first()?)
    }
}
