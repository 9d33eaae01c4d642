//! A macro that declares an enum of reasons with stable codes, for log fields and metric labels.

/// Declares an enum of reasons, with the code of each one.
macro_rules! reasons {
    ($(#[$meta:meta])* $vis:vis enum $name:ident { $($(#[$doc:meta])+ $variant:ident = $code:literal,)* }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        $vis enum $name { $($(#[$doc])+ $variant,)* }

        impl $name {
            /// Every reason.
            $vis const ALL: &[Self] = &[$(Self::$variant,)*];

            /// Returns the stable code.
            #[must_use]
            $vis const fn code(self) -> &'static str {
                match self { $(Self::$variant => $code,)* }
            }
        }
    };
}

pub(crate) use reasons;
