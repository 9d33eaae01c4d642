//! Lends single methods and fields of the keeper to a type that holds the keeper in a private field, such as `Copies`.

/// Defines methods that call the keeper's methods with the same signatures. The type must have a field `keeper`.
macro_rules! lend {
    ($(fn $name:ident $(<$generic:ident>)? ($($parameters:tt)*) $(-> $result:ty)?;)*) => {
        $(lend!(@method $name $(<$generic>)? ($($parameters)*) $(-> $result)?);)*
    };
    (@method $name:ident $(<$generic:ident>)? (&self $(, $argument:ident: $type:ty)*) $(-> $result:ty)?) => {
        #[inline]
        pub(super) fn $name $(<$generic>)? (&self $(, $argument: $type)*) $(-> $result)? {
            self.keeper.$name($($argument),*)
        }
    };
    (@method $name:ident $(<$generic:ident>)? (&mut self $(, $argument:ident: $type:ty)*) $(-> $result:ty)?) => {
        #[inline]
        pub(super) fn $name $(<$generic>)? (&mut self $(, $argument: $type)*) $(-> $result)? {
            self.keeper.$name($($argument),*)
        }
    };
}

/// Defines a method for each field that returns a reference to it or a copy, and a second one for a writable field.
macro_rules! lend_fields {
    (
        writable { $($writable:ident, $writer:ident: $writable_type:ty;)* }
        readable { $($readable:ident: $readable_type:ty;)* }
        copied { $($copied:ident: $copied_type:ty;)* }
    ) => {
        $(pub(super) const fn $writable(&self) -> &$writable_type { &self.keeper.$writable })*
        $(pub(super) const fn $writer(&mut self) -> &mut $writable_type { &mut self.keeper.$writable })*
        $(pub(super) const fn $readable(&self) -> &$readable_type { &self.keeper.$readable })*
        $(pub(super) const fn $copied(&self) -> $copied_type { self.keeper.$copied })*
    };
}

pub(super) use {lend, lend_fields};
