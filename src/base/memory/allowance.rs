//! Reserves memory for a read whose size isn't known beforehand.

use super::{Pool, Reservation, SMALL_BYTES};

/// Scanning this many keys counts as long. It takes about half a millisecond.
const LONG_SCAN_KEYS: usize = 2048;

/// A read reserves memory for each row. If that fails, it drops the remaining rows but still counts them, so that its
/// caller knows how much to wait for. The default allows everything.
#[derive(Default)]
pub struct Allowance<'r> {
    reservation: Option<&'r mut Reservation>,
    /// How many copies of the result will exist before it is sent.
    copies: usize,
    /// A larger result can never be sent.
    bytes_max: Option<usize>,
    measures_lists: bool,
    defers_long_reads: bool,
    refuses_long_scans: bool,
    scanned_keys: usize,
    has_refused_scan: bool,
    needed: usize,
    is_exceeded: bool,
}

impl<'r> Allowance<'r> {
    pub fn new(reservation: &'r mut Reservation, copies: usize) -> Self {
        let budget = reservation.memory().budget();
        Self {
            bytes_max: budget.response_max(),
            reservation: Some(reservation),
            copies,
            ..Self::default()
        }
    }

    /// Keeps rows until they exceed `bytes_max`, and reserves nothing.
    pub fn up_to(bytes_max: usize) -> Self {
        Self {
            bytes_max: Some(bytes_max),
            copies: 1,
            ..Self::default()
        }
    }

    /// Keeps no rows, and counts until they exceed `bytes_max`.
    pub fn counting(bytes_max: usize, copies: usize) -> Self {
        Self {
            bytes_max: Some(bytes_max),
            copies,
            is_exceeded: true,
            ..Self::default()
        }
    }

    /// Replaces the size above which the result can never be sent.
    pub fn at_most(self, bytes_max: Option<usize>) -> Self {
        Self { bytes_max, ..self }
    }

    /// Lets a transaction leave its long reads for later, because its client is on this member.
    pub fn deferring_long_reads(self) -> Self {
        Self {
            defers_long_reads: true,
            ..self
        }
    }

    /// Makes a read that got no memory keep counting its rows, even if it is large enough for the `Lists` pool. By
    /// default, such a read stops counting.
    pub fn measuring_lists(self, measures_lists: bool) -> Self {
        Self {
            measures_lists,
            ..self
        }
    }

    /// Makes a read give up instead of scanning many rows, even if it would keep only a few of them.
    pub fn without_long_scans(self) -> Self {
        Self {
            refuses_long_scans: true,
            ..self
        }
    }

    /// A read calls this before it scans many rows. Returns `false` if it must give up, because of
    /// `without_long_scans`.
    pub fn take_long_scan(&mut self) -> bool {
        self.has_refused_scan |= self.refuses_long_scans;
        self.is_exceeded |= self.has_refused_scan;
        !self.has_refused_scan
    }

    /// Counts scanned keys. Like [`Self::take_long_scan`], once all reads together have scanned many.
    pub fn take_scan(&mut self, keys: usize) -> bool {
        self.scanned_keys += keys;
        self.scanned_keys < LONG_SCAN_KEYS || self.take_long_scan()
    }

    pub fn refuses_long_scans(&self) -> bool {
        self.refuses_long_scans
    }

    pub fn defers_long_reads(&self) -> bool {
        self.defers_long_reads
    }

    /// Whether a refused read should stop counting.
    pub fn has_given_up(&self) -> bool {
        let is_list = |it: &&mut Reservation| it.pool_for(self.needed) == Pool::Lists;
        self.is_exceeded
            && (self.can_never_fit()
                || (!self.measures_lists && self.reservation.as_ref().is_some_and(is_list)))
    }

    /// Counts `bytes`, and returns whether the read may keep them.
    pub fn take(&mut self, bytes: usize) -> bool {
        self.needed += bytes * self.copies;
        self.is_exceeded |= self.can_never_fit();
        if let Some(reservation) = &mut self.reservation
            && !self.is_exceeded
            && self.needed > reservation.bytes().max(SMALL_BYTES * self.copies)
        {
            self.is_exceeded = !reservation.try_resize(self.needed);
        }
        !self.is_exceeded
    }

    pub fn give_back(&mut self, bytes: usize) {
        self.needed -= bytes * self.copies;
    }

    /// The bytes that have been counted so far.
    pub fn needed(&self) -> usize {
        self.needed
    }

    pub fn can_never_fit(&self) -> bool {
        self.has_refused_scan || self.bytes_max.is_some_and(|max| self.needed > max)
    }

    /// If the result is incomplete, returns the size of the reservation that it needs.
    pub fn shortfall(&self) -> Option<usize> {
        self.is_exceeded.then_some(self.needed)
    }
}
