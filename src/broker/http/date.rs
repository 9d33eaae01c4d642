//! The header `Date` of every HTTP server in a broker.

use std::time::SystemTime;

use hyper::Response;
use hyper::header::DATE;

/// Adds the present time to a response. The date that hyper would add never goes back, so it stays wrong after a clock
/// was ahead.
pub fn dated<B>(mut response: Response<B>) -> Response<B> {
    if let Ok(date) = httpdate::fmt_http_date(SystemTime::now()).try_into() {
        response.headers_mut().insert(DATE, date);
    }
    response
}
