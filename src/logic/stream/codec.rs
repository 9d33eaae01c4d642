//! Encoding of stored values: numbers of variable length (LEB128), and texts with their length.

/// Appends numbers and texts to a value.
pub(crate) trait Write {
    /// Appends a number in 1 to 10 bytes.
    fn number(&mut self, number: u64) -> &mut Self;

    /// Appends bytes after their length.
    fn bytes(&mut self, bytes: &[u8]) -> &mut Self;

    /// Appends a redundant zero byte to the number that was just appended, without changing its value. The padding
    /// stores one flag; see [`Read::is_padded`].
    fn pad(&mut self);
}

impl Write for Vec<u8> {
    fn number(&mut self, mut number: u64) -> &mut Self {
        loop {
            let [low, ..] = number.to_le_bytes();
            number >>= 7;
            if number == 0 {
                self.push(low & 0x7f);
                return self;
            }
            self.push(low | 0x80);
        }
    }

    fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.number(bytes.len() as u64).extend_from_slice(bytes);
        self
    }

    fn pad(&mut self) {
        if let Some(last) = self.last_mut() {
            *last |= 0x80;
        }
        self.push(0);
    }
}

/// Maps 0, -1, 1, -2 … to 0, 1, 2, 3 …, so that small negative numbers stay short.
pub(crate) const fn zigzag(number: i64) -> u64 {
    ((number << 1) ^ (number >> 63)).cast_unsigned()
}

/// Reverses [`zigzag`].
pub(crate) const fn unzigzag(number: u64) -> i64 {
    (number >> 1).cast_signed() ^ -(number & 1).cast_signed()
}

/// Reader of a stored value. Every method returns `None` if the value ends too early.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Read<'a>(pub(crate) &'a [u8]);

impl<'a> Read<'a> {
    pub(crate) fn number(&mut self) -> Option<u64> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let (&byte, rest) = self.0.split_first()?;
            self.0 = rest;
            number |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Some(number);
            }
        }
        None
    }

    /// Returns true if the next number was padded by [`Write::pad`].
    pub(crate) fn is_padded(&self) -> bool {
        // The last byte of a number is the first one without the continuation bit. It is padding if it is zero and not
        // the only byte.
        let last = self.0.iter().enumerate().find(|(_, byte)| **byte & 0x80 == 0);
        matches!(last, Some((1.., 0)))
    }

    pub(crate) fn number_u32(&mut self) -> Option<u32> {
        self.number()?.try_into().ok()
    }

    pub(crate) fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = self.number()?.try_into().ok()?;
        let (bytes, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(bytes)
    }

    pub(crate) fn text(&mut self) -> Option<&'a str> {
        std::str::from_utf8(self.bytes()?).ok()
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_and_texts_survive() {
        let numbers = [0, 1, 127, 128, 16_383, 16_384, u64::MAX - 1, u64::MAX];
        let mut out = Vec::new();
        for number in numbers {
            out.number(number);
        }
        out.bytes(b"text").bytes(b"");
        let mut read = Read(&out);
        assert_eq!(numbers.map(|_| read.number().unwrap()), numbers);
        assert_eq!((read.text(), read.text(), read.is_empty()), (Some("text"), Some(""), true));
        assert_eq!(read.number(), None);
        for end in 0..out.len() {
            let mut read = Read(&out[..end]);
            while read.number().is_some() {}
        }
        assert_eq!(Read(&[5, b'a']).bytes(), None);
        assert_eq!(Read(&[0xff; 11]).number(), None);
    }
}
